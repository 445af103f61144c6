//! `pkgctl serve`: configures a node in a directory from the command line, and runs it until it is stopped.

use std::io::Write;
use std::process::ExitCode;

use nix::unistd::setsid;

use super::enter::{BootstrapOptions, is_token};
use super::server::{DirectoryLock, take};
use super::settings::{Bootstrap, Terminal, resolve};
use super::supervise::{Log, signals, supervise};
use super::{Home, Node};
use crate::cli::exit::Failed;
use crate::cli::grammar::GlobalOptions;
use crate::cli::installation::serve::Serve;
use crate::cli::report;
use crate::net::only_here::is_own;
use crate::net::only_here::reachable;
use crate::net::vacant;

/// The prefix of progress messages.
pub(super) const MESSAGE_PREFIX: &str = "pkgctl: ";

/// Prints a progress message to standard error.
pub(super) fn print_message(text: &str) {
    let _ = writeln!(anstream::stderr(), "{MESSAGE_PREFIX}{text}");
}

/// Runs `pkgctl serve` until it is stopped. Prints any error and returns the exit code.
pub fn run(args: &GlobalOptions, verb: &Serve) -> ExitCode {
    let ended = prepare(args, verb).and_then(|(home, serving, options)| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|e| Failed::outcome(format!("cannot start: {e}")))?;
        let ended = runtime.block_on(async { supervise(&home, &options, Log::Here, signals()?).await });
        drop(serving);
        ended.map(|()| print_message("stopped"))
    });
    match ended {
        Ok(()) => ExitCode::SUCCESS,
        Err(failed) => report(args, &failed),
    }
}

fn prepare(args: &GlobalOptions, verb: &Serve) -> Result<(Home, DirectoryLock, BootstrapOptions), Failed> {
    if verb.detached {
        // Detach, so that signals from the terminal do not reach this process.
        setsid().map_err(|e| Failed::outcome(format!("cannot detach from the terminal: {e}")))?;
    }
    let dir = verb.dir.as_ref().or(args.root.as_ref());
    let home = Home::open(dir.map_or(std::path::Path::new("."), std::path::PathBuf::as_path))?;
    let serving = take(&home)?.map_err(|pid| {
        Failed::rejected(format!("{} is already in use by process {pid}; nothing was started", home.dir.display()))
    })?;
    // Remove the link that `pkgctl witness` may have left, since the node now binds its own port.
    let _ = std::fs::remove_file(home.places.shared_port());
    let (node, bootstrap) = resolve(&home, verb, &mut Terminal)?;
    check_own_address(&home, &node)?;
    if bootstrap != Bootstrap::Done {
        // The address may come from a configuration file that predates this check.
        reachable(&node.listen.ip().to_string(), vec![node.listen]).map_err(|e| {
            Failed::usage(format!("{e} (`listen` in {}); nothing was started", home.places.config_file().display()))
        })?;
        can_listen(&node)?;
    }
    prepare_secret(&home, &bootstrap, verb)?;
    home.write(&node)?;
    print_summary(&home, &node, &bootstrap, verb);
    let options = BootstrapOptions {
        bootstrap,
        patient: verb.patient,
        unless: verb.unless_known_by.clone(),
        profile: verb.profile,
        witness: verb.witness,
    };
    Ok((home, serving, options))
}

/// Checks that the node's listen address belongs to this machine.
pub(super) fn check_own_address(home: &Home, node: &Node) -> Result<(), Failed> {
    if is_own(node.listen.ip()) {
        return Ok(());
    }
    Err(Failed::rejected(format!(
        "node {} in {} uses {}, which is not currently an address of this machine; nothing was started. If the \
         network is not up yet, start the node later. If the directory was copied from another machine, remove \
         etc/pkgctl/agent.toml and var/ from the copy: a node must never run twice",
        node.name,
        home.dir.display(),
        node.listen.ip()
    )))
}

/// Checks that the node's ports are free, before any state is created.
pub(super) fn can_listen(node: &Node) -> Result<(), Failed> {
    vacant::prove(node.listen, &[], node.http).map_err(|taken| Failed::rejected(taken.to_string()))
}

/// Creates the shared secret for a new cluster, or locates it for a join.
fn prepare_secret(home: &Home, bootstrap: &Bootstrap, verb: &Serve) -> Result<(), Failed> {
    match bootstrap {
        Bootstrap::Init => {
            let secret = home.secret_or_new()?;
            let mark = secret.mark();
            let file = home.places.secret_file();
            print_message(&format!(
                "shared secret with fingerprint {mark}: nodes with a copy of {} may join",
                file.display()
            ));
            Ok(())
        }
        Bootstrap::Join(others) if others.iter().all(|other| is_token(other)) => Ok(()),
        Bootstrap::Join(_) => match home.secret()? {
            Some(_) => Ok(()),
            None if verb.patient => Ok(()),
            None => Err(Failed::by_hand(format!(
                "cannot join: there is no secret in {} or ~/.config/pkgctl/secret; nothing was started. Copy it from \
                 either location on a member, or create one there with `pkgctl cluster secret`",
                home.places.secret_file().display()
            ))),
        },
        Bootstrap::Wait => home.secret().map(drop),
        // Do not restore a secret that an operator has deleted from a member.
        Bootstrap::Done => Ok(()),
    }
}

fn print_summary(home: &Home, node: &Node, bootstrap: &Bootstrap, verb: &Serve) {
    let http = node.http.map_or_else(|| "none".to_owned(), |http| http.to_string());
    let dir = home.dir.display();
    print_message(&format!("node {} in {dir}: cluster {} (tcp and udp), HTTP {http}", node.name, node.listen));
    if *bootstrap == Bootstrap::Done && (verb.init || verb.wait || !verb.join.is_empty()) {
        print_message("this node is or was a cluster member: skipping cluster creation and join");
    }
}
