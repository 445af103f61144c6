//! One function for each parser of external input. Each takes arbitrary bytes, and panics only if it finds a bug.
//! `tests/fuzz` runs them with coverage guidance; `tests/hostile` runs them on seeds, the corpus and deterministic
//! mutations.

mod addresses;
mod commands;
mod datagrams;
mod files;
mod http;
mod imports;
mod introduction;
mod joining;
mod keeper;
mod peers;
mod scene;
mod store;

/// One parser of external input.
pub struct Input {
    /// The name of its fuzz target and corpus directory.
    pub name: &'static str,
    /// Parses the bytes, and returns whether they were accepted.
    pub run: fn(&[u8]) -> bool,
    /// Well-formed inputs to begin with.
    pub seeds: fn() -> Vec<Vec<u8>>,
}

pub const ALL: &[Input] = &[
    Input { name: "datagram", run: datagrams::run, seeds: datagrams::seeds },
    Input { name: "keeper", run: keeper::run, seeds: keeper::seeds },
    Input { name: "leash", run: keeper::leash, seeds: keeper::leash_seeds },
    Input { name: "peer", run: peers::run, seeds: peers::seeds },
    Input { name: "join", run: joining::run, seeds: joining::seeds },
    Input { name: "introduction", run: introduction::run, seeds: introduction::seeds },
    Input { name: "token", run: joining::token, seeds: joining::token_seeds },
    Input { name: "certificate", run: joining::certificate, seeds: Vec::new },
    Input { name: "http", run: http::run, seeds: http::seeds },
    Input { name: "request", run: http::request, seeds: http::request_seeds },
    Input { name: "package", run: files::package, seeds: files::package_seeds },
    Input { name: "config", run: files::config, seeds: files::config_seeds },
    Input { name: "command", run: commands::run, seeds: commands::seeds },
    Input { name: "record", run: store::record, seeds: store::record_seeds },
    Input { name: "snapshot", run: store::snapshot, seeds: store::snapshot_seeds },
    Input { name: "store", run: store::run, seeds: store::seeds },
    Input { name: "netlink", run: addresses::netlink, seeds: addresses::netlink_seeds },
    Input { name: "neighbour", run: addresses::neighbour, seeds: addresses::neighbour_seeds },
    Input { name: "keepalived", run: imports::run, seeds: imports::keepalived },
    Input { name: "pacemaker", run: imports::run, seeds: imports::pacemaker },
    Input { name: "serviceguard", run: imports::run, seeds: imports::serviceguard },
];

/// The input of that name.
///
/// # Panics
/// If no input has that name.
pub fn named(name: &str) -> &'static Input {
    ALL.iter().find(|input| input.name == name).expect("every target is named after an input")
}

/// Splits off the first byte, which selects a mode.
fn split_selector(bytes: &[u8]) -> (u8, &[u8]) {
    bytes.split_first().map_or((0, bytes), |(first, rest)| (*first, rest))
}

/// The inverse of [`split_selector`].
fn with_selector(first: u8, rest: &[u8]) -> Vec<u8> {
    [&[first], rest].concat()
}
