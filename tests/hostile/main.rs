//! Hostile input without a fuzzer: every parser of external input gets well-formed seeds, the files in `corpus/`, and
//! deterministic mutations of both. `tests/fuzz` runs the same parsers under cargo-fuzz.
//!
//! `PKGCTL_HOSTILE_ROUNDS=N` mutates N times instead of [`ROUNDS`] per input.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;

mod inputs;
mod mutation;

use inputs::{ALL, Input, named};
use mutation::Mutation;

const ROUNDS: u64 = 3000;

fn corpus(name: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/hostile/corpus").join(name)
}

/// The paths and contents of a parser's corpus files.
fn corpus_files(name: &str) -> Vec<(String, Vec<u8>)> {
    let Ok(found) = std::fs::read_dir(corpus(name)) else { return Vec::new() };
    let files = found.map(|entry| entry.unwrap().path());
    let mut kept: Vec<_> = files.map(|path| (path.display().to_string(), std::fs::read(&path).unwrap())).collect();
    kept.sort();
    kept
}

/// Runs one input, and returns whether it was accepted. Prints the bytes after a panic.
fn feed(input: &Input, what: &str, bytes: &[u8]) -> bool {
    catch_unwind(AssertUnwindSafe(|| (input.run)(bytes))).unwrap_or_else(|panic| {
        eprintln!("{}: {what} failed on {}", input.name, bytes.escape_ascii());
        std::panic::resume_unwind(panic)
    })
}

fn exercise(name: &str) {
    let input = named(name);
    let seeds = (input.seeds)().into_iter().enumerate().map(|(at, seed)| (format!("seed {at}"), seed));
    let known: Vec<_> = seeds.chain(corpus_files(name)).collect();
    let understood = known.iter().filter(|(what, bytes)| feed(input, what, bytes)).count();
    eprintln!("{name}: {understood} of {} known inputs are understood", known.len());
    assert!(4 * understood >= known.len().max(1), "only {understood} of {} were understood at all", known.len());
    let known = known.into_iter().map(|(_, bytes)| bytes).collect();
    let rounds = std::env::var("PKGCTL_HOSTILE_ROUNDS").map_or(ROUNDS, |given| given.parse().unwrap());
    let mut mutation = Mutation::new(known);
    for round in 0..rounds {
        let bytes = mutation.next();
        feed(input, &format!("round {round}"), &bytes);
    }
}

macro_rules! inputs {
    ($($test:ident: $name:literal,)*) => {
        $(#[test]
        fn $test() {
            exercise($name);
        })*

        const TESTED: &[&str] = &[$($name),*];
    };
}

inputs! {
    malformed_datagram_does_not_panic: "datagram",
    malformed_keeper_input_does_not_panic: "keeper",
    malformed_leash_packet_does_not_panic: "leash",
    malformed_peer_call_does_not_panic: "peer",
    malformed_join_message_does_not_panic: "join",
    introduction_without_the_secret_is_rejected: "introduction",
    malformed_token_does_not_panic: "token",
    malformed_certificate_or_signing_request_does_not_panic: "certificate",
    malformed_http_causes_no_server_error: "http",
    malformed_query_or_body_causes_no_server_error: "request",
    any_package_file_parses_or_has_errors_with_positions: "package",
    any_configuration_parses_or_has_errors_with_positions: "config",
    any_command_leaves_the_state_consistent: "command",
    malformed_record_does_not_panic: "record",
    malformed_snapshot_does_not_panic: "snapshot",
    store_damage_is_detected_or_harmless: "store",
    malformed_netlink_message_does_not_panic: "netlink",
    malformed_neighbour_frame_does_not_panic: "neighbour",
    any_keepalived_file_is_imported_or_refused: "keepalived",
    any_pacemaker_file_is_imported_or_refused: "pacemaker",
    any_serviceguard_file_is_imported_or_refused: "serviceguard",
}

#[test]
fn every_input_is_a_test_here_and_a_fuzz_target() {
    let names: Vec<&str> = ALL.iter().map(|input| input.name).collect();
    assert_eq!(TESTED, names);
    let manifest = include_str!("../fuzz/Cargo.toml");
    let manifest: toml::Table = manifest.parse().unwrap();
    let targets = manifest["bin"].as_array().unwrap().iter().map(|bin| bin["name"].as_str().unwrap());
    assert_eq!(targets.collect::<Vec<_>>(), names, "tests/fuzz/Cargo.toml");
}

#[test]
fn corpus_files_belong_to_an_input_and_are_small() {
    const BYTES_MAX: usize = 4 << 10;
    for folder in std::fs::read_dir(corpus("")).unwrap() {
        let name = folder.unwrap().file_name().into_string().unwrap();
        assert!(ALL.iter().any(|input| input.name == name), "corpus/{name} belongs to nothing");
        for (file, bytes) in corpus_files(&name) {
            assert!(bytes.len() <= BYTES_MAX, "{file} has {} bytes", bytes.len());
        }
    }
}

/// Not a real test: writes the initial corpus for `tests/fuzz/run`.
#[test]
#[ignore = "writes the seeds to PKGCTL_SEEDS, for tests/fuzz/run"]
fn write_the_seeds() {
    let to = PathBuf::from(std::env::var("PKGCTL_SEEDS").expect("PKGCTL_SEEDS names a directory"));
    for input in ALL {
        let folder = to.join(input.name);
        std::fs::create_dir_all(&folder).unwrap();
        for (at, seed) in (input.seeds)().into_iter().enumerate() {
            std::fs::write(folder.join(format!("seed-{at}")), seed).unwrap();
        }
    }
}
