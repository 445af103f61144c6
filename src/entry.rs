//! The entry point of the `pkgctl` binary, which passes each subcommand to the module that runs it.

use std::ffi::OsString;
use std::process::ExitCode;

use crate::cli::grammar::{Command, CommandLine, NodeCommand};
use crate::cli::installation::manual;
use crate::host::process::name_thread;
use crate::{cli, host, keeper, lab, replica, service};

/// The entry point of an internal subcommand, which receives the arguments after its name.
type Role = fn(&[OsString]) -> ExitCode;

/// Internal subcommands for processes that pkgctl starts itself. They bypass the normal argument parser, because they
/// must start quickly and their arguments are not a public interface.
const ROLES: &[(&str, Role)] = &[
    ("leash", keeper::fork_server::run),
    ("output", keeper::leash::copy::run),
    ("anchor", keeper::unit::run_anchor),
    ("lease", keeper::unit::run_tie),
    ("end", keeper::unit::run_end),
    ("storage", keeper::storage::role::run),
    ("keeper", keeper::daemon::command::main),
    ("replica-controller", replica::controller_main),
    ("replica-inspector", replica::inspector_main),
    ("replica-adopter", replica::adopter_main),
    ("replica-anchor", replica::anchor_main),
    ("health-port", host::health_port::run),
    ("leased-route", host::leased_route::run),
    ("manual", manual::run),
    ("lab-bed", |words| lab::testbed_main(&to_strings(words))),
    ("lab-init", |words| lab::init_main(&to_strings(words))),
    ("lab-enter", |words| lab::enter_main(&to_strings(words))),
    ("lab-line", |words| lab::line_main(&to_strings(words))),
    ("lab-observe", |words| lab::observe_main(&to_strings(words))),
    ("lab-unleased", |words| lab::unleased_main(&to_strings(words))),
    ("lab-writer", |words| lab::writer_main(&to_strings(words))),
    ("demo-program", |words| lab::program_main(&to_strings(words))),
];

fn to_strings(words: &[OsString]) -> Vec<String> {
    words.iter().map(|word| word.to_string_lossy().into_owned()).collect()
}

/// Restricts a static binary to glibc's built-in user and host lookups. The machine's NSS modules are built for its own
/// C library and would crash the process.
#[cfg(all(target_env = "gnu", target_feature = "crt-static"))]
fn use_builtin_nss() {
    use std::ffi::{c_char, c_int};
    unsafe extern "C" {
        fn __nss_configure_lookup(database: *const c_char, sources: *const c_char) -> c_int;
    }
    let files = [c"passwd", c"group", c"initgroups", c"services"].map(|database| (database, c"files"));
    for (database, sources) in files.into_iter().chain([(c"hosts", c"files dns")]) {
        // SAFETY: both strings are NUL-terminated, and this is the only thread.
        unsafe { __nss_configure_lookup(database.as_ptr(), sources.as_ptr()) };
    }
}

/// Runs the command line of this process.
pub fn main() -> ExitCode {
    #[cfg(all(target_env = "gnu", target_feature = "crt-static"))]
    use_builtin_nss();
    let arguments: Vec<OsString> = std::env::args_os().skip(1).collect();
    if let Some(code) = manual::complete(&arguments) {
        return code;
    }
    if let [role, rest @ ..] = arguments.as_slice()
        && let Some((name, run)) = ROLES.iter().find(|(name, _)| role == name)
    {
        name_thread(&format!("pkgctl-{name}"));
        return run(rest);
    }
    match cli::parse(cli::alias::spelled_out(std::env::args_os())) {
        Ok(line) => dispatch(&line),
        Err(code) => code,
    }
}

fn dispatch(CommandLine { options, command }: &CommandLine) -> ExitCode {
    name_thread(match command {
        Command::Agent(_) => "pkgctl-agent",
        Command::Serve(_) => "pkgctl-serve",
        Command::Witness(_) => "pkgctl-witness",
        _ => "pkgctl",
    });
    match command {
        Command::Agent(verb) => service::run(options, verb),
        Command::Serve(verb) => service::home::run(options, verb),
        Command::Witness(verb) => service::home::witness(options, verb),
        Command::FirstBoot(verb) => service::home::first_boot(options, verb),
        Command::Node(NodeCommand::Start) => service::home::start(options),
        Command::Node(NodeCommand::Stop(_)) => service::home::stop(options),
        Command::Setup(verb) => service::setup::run(options, verb),
        Command::Demo(verb) => lab::demo::run(verb, options.json),
        _ => cli::run(options, command),
    }
}
