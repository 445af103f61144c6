//! The lite-raft compatible commands `first-boot`, `start` and `stop`, which run in a directory with `conf/`.
//!
//! If pkgctl's units are installed and `--root` is not given, systemd runs the node with the standard system paths.
//! Otherwise a background `pkgctl serve` runs it, with all files below the directory.

use std::io::{Read, Seek, SeekFrom};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{Child, Command, ExitCode};
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::enter::{BootstrapOptions, answers, enter, node_options};
use super::serve::{MESSAGE_PREFIX, can_listen, print_message};
use super::server::{Started, detach, end, serving_pid};
use super::settings::Bootstrap;
use super::supervise::leave;
use super::{Home, Node, node_list};
use crate::cli::administration::two_node::warn_if_alone;
use crate::cli::exit::Failed;
use crate::cli::grammar::GlobalOptions;
use crate::cli::installation::first_boot::FirstBoot;
use crate::cli::print::Out;
use crate::cli::{block_on, until_it_votes};
use crate::config::Places;
use crate::net::introduction::SharedSecret;
use crate::package::NodeName;

/// How long `stop` waits for the packages to move and for the agent and keeper to exit.
const STOP_WITHIN: Duration = Duration::from_secs(180);
/// How long a first boot under systemd tries to join. Without systemd, the background process keeps trying.
const BOOT_WITHIN: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The number of log lines shown when the background process exits.
const LOG_LINES: usize = 5;
/// The maximum amount of log read per poll.
const SHOW_MAX_BYTES: u64 = 64 << 10;
const UNITS: [&str; 2] = ["pkgctl-keeper.service", "pkgctl-agent.service"];

/// `pkgctl first-boot`.
pub(crate) fn first_boot(args: &GlobalOptions, verb: &FirstBoot) -> ExitCode {
    block_on(args, async { boot(args, &verb.dir).await })
}

/// `pkgctl node start`.
pub fn start(args: &GlobalOptions) -> ExitCode {
    set_running(args, true, async {
        let home = find_supervisor(args)?;
        let home = match home {
            Supervisor::Systemd => return systemctl("start"),
            Supervisor::Directory(home) => home,
        };
        if !home.has_state() {
            return Err(Failed::usage(format!(
                "{} does not contain a node yet: create one with `pkgctl first-boot` or `pkgctl serve`, or select \
                 another directory with --root",
                home.dir.display()
            )));
        }
        resume(&home).await
    })
}

/// `pkgctl node stop`.
pub fn stop(args: &GlobalOptions) -> ExitCode {
    set_running(args, false, async {
        let home = match find_supervisor(args)? {
            Supervisor::Systemd => {
                // Unlike the units, this shows its progress, and is not limited by their stop timeout.
                let home = Home::of_system();
                if UnixStream::connect(home.places.api_socket()).is_ok() {
                    warn_if_alone(args).await;
                    leave(&home, args.verbose, "", std::future::pending()).await;
                }
                return systemctl("stop");
            }
            Supervisor::Directory(home) => home,
        };
        if let Some(pid) = serving_pid(&home)? {
            warn_if_alone(&node_options(&home)).await;
            print_message(&format!("moving packages to other nodes, then stopping this node (process {pid})"));
        }
        if end(&home, STOP_WITHIN).await? {
            print_message("stopped; repeat the command with `start` in place of `stop` to start this node again");
        } else {
            print_message("no node is running in this directory: nothing was stopped");
        }
        Ok(())
    })
}

/// Starts or stops the node, and prints in JSON whether it was in the other state before.
fn set_running(args: &GlobalOptions, running: bool, work: impl Future<Output = Result<(), Failed>>) -> ExitCode {
    block_on(args, async {
        let was_running = match find_supervisor(args)? {
            Supervisor::Systemd => UnixStream::connect(Places::under(None).api_socket()).is_ok(),
            Supervisor::Directory(home) => serving_pid(&home)?.is_some(),
        };
        work.await?;
        Out::new(args.json).value(&serde_json::json!({"running": running, "changed": running != was_running}));
        Ok(())
    })
}

/// How the node is run.
enum Supervisor {
    Systemd,
    Directory(Home),
}

fn find_supervisor(args: &GlobalOptions) -> Result<Supervisor, Failed> {
    if args.root.is_none() && has_units() {
        return Ok(Supervisor::Systemd);
    }
    Home::open(args.root.as_deref().unwrap_or(Path::new("."))).map(Supervisor::Directory)
}

fn has_units() -> bool {
    let folders = ["/etc/systemd/system", "/usr/lib/systemd/system", "/lib/systemd/system"];
    crate::host::systemd::is_booted()
        && UNITS.iter().all(|unit| folders.iter().any(|folder| Path::new(folder).join(unit).exists()))
}

fn systemctl(verb: &str) -> Result<(), Failed> {
    let bad = |why: String| Failed::outcome(format!("`systemctl {verb}` failed for the pkgctl units: {why}"));
    let ended = Command::new("systemctl").arg(verb).args(UNITS).status().map_err(|e| bad(e.to_string()))?;
    if ended.success() { Ok(()) } else { Err(bad(ended.to_string())) }
}

async fn boot(args: &GlobalOptions, dir: &Path) -> Result<(), Failed> {
    let node_list = node_list::read(dir)?;
    let host = nix::unistd::gethostname().map_err(|e| Failed::outcome(format!("cannot read the host name: {e}")))?;
    let (name, listen) = node_list::own(&node_list.nodes, &host.to_string_lossy())?;
    let supervisor = match find_supervisor(args)? {
        Supervisor::Directory(_) if args.root.is_none() => Supervisor::Directory(Home::open(dir)?),
        other => other,
    };
    let home = match &supervisor {
        Supervisor::Directory(home) => home.clone(),
        Supervisor::Systemd => Home::of_system(),
    };
    check_node_name(&home, name)?;
    if home.has_state() {
        print_message(&format!("{name} has booted before: skipping cluster creation and join"));
        return match supervisor {
            Supervisor::Systemd => systemctl("start"),
            Supervisor::Directory(home) => resume(&home).await,
        };
    }
    for remark in &node_list.remarks {
        print_message(remark);
    }
    let node = Node { name: name.clone(), listen, http: None, snapshot_period: node_list.snapshot_period };
    if matches!(&supervisor, Supervisor::Directory(home) if serving_pid(home)?.is_none()) {
        can_listen(&node)?;
    }
    secret(&home, dir, node_list.nodes.len())?;
    let others = node_list.nodes.iter().filter(|node| *node != name).map(ToString::to_string).collect::<Vec<_>>();
    home.write(&node)?;
    let founder = node_list.founder();
    let founds = founder == name;
    print_message(&if founds {
        format!("{name} creates the cluster because its name sorts first in conf/cluster_nodes")
    } else {
        format!("{name} joins the cluster of {founder}")
    });
    let (bootstrap, unless) = if founds { (Bootstrap::Init, others) } else { (Bootstrap::Join(others), Vec::new()) };
    let options = BootstrapOptions { bootstrap, patient: true, unless, profile: node_list.profile, witness: false };
    match supervisor {
        Supervisor::Systemd => {
            systemctl("start")?;
            timeout(BOOT_WITHIN, enter(&home, &options)).await.unwrap_or_else(|_| {
                let when = if founds {
                    "the problem above is fixed".to_owned()
                } else {
                    format!("first-boot has run on {founder}")
                };
                Err(Failed::waiting(format!(
                    "{name} is still not in a cluster after {BOOT_WITHIN:?}: run first-boot here again once {when}"
                )))
            })?;
            until_it_votes(&node_options(&home)).await?;
        }
        Supervisor::Directory(home) => {
            let child = match serving_pid(&home)? {
                Some(pid) => {
                    print_message(&format!(
                        "process {pid} is already booting this node; see {} for progress",
                        home.log().display()
                    ));
                    None
                }
                None => Some(detach(&home, &serve_arguments(&options))?),
            };
            wait_until_voter(&home, child).await?;
        }
    }
    print_message(&format!("{name} is a voter of the cluster"));
    Ok(())
}

/// The `pkgctl serve` arguments for these options.
fn serve_arguments(options: &BootstrapOptions) -> Vec<String> {
    let profile = clap::ValueEnum::to_possible_value(&options.profile).map(|word| word.get_name().to_owned());
    let mut serve_arguments = vec!["--patient".to_owned(), "--profile".to_owned(), profile.unwrap_or_default()];
    match &options.bootstrap {
        Bootstrap::Init => serve_arguments.push("--init".to_owned()),
        Bootstrap::Join(others) => serve_arguments.extend(["--join".to_owned(), others.join(",")]),
        Bootstrap::Wait => serve_arguments.push("--wait".to_owned()),
        Bootstrap::Done => {}
    }
    if !options.unless.is_empty() {
        serve_arguments.extend(["--unless-known-by".to_owned(), options.unless.join(",")]);
    }
    serve_arguments
}

/// Rejects a directory that was copied after another node booted in it, since that node must never run twice.
fn check_node_name(home: &Home, name: &NodeName) -> Result<(), Failed> {
    match home.config()?.and_then(|config| config.name) {
        Some(other) if other != *name => Err(Failed::rejected(format!(
            "{} contains the state of node {other}, but this is {name}; nothing was started. If the directory was \
             copied after first-boot ran on {other}, remove etc/pkgctl/agent.toml and var/ from the copy and run \
             first-boot again",
            home.dir.display()
        ))),
        Some(_) | None => Ok(()),
    }
}

/// Installs the shared secret that was copied with the directory. A single-node cluster can generate its own.
fn secret(home: &Home, dir: &Path, nodes: usize) -> Result<(), Failed> {
    if SharedSecret::read(&home.places.secret_file())?.is_some() {
        return Ok(());
    }
    let copied = Places::under(Some(dir)).secret_file();
    match SharedSecret::read(&copied)? {
        Some(secret) => Ok(secret.keep(&home.places.secret_file())?),
        None if nodes == 1 => home.secret_or_new().map(drop),
        None => Err(Failed::by_hand(format!(
            "the shared secret {} is missing; nothing was started. Before copying the directory to the other nodes, \
             run this in it:\n  ./lite-raft secret\nor, with pkgctl:\n  pkgctl --root . cluster secret",
            copied.display()
        ))),
    }
}

/// Starts a node that has booted before, unless it is already running.
async fn resume(home: &Home) -> Result<(), Failed> {
    if let Some(pid) = serving_pid(home)? {
        print_message(&format!("the node is already running as process {pid}"));
        return Ok(());
    }
    let started = detach(home, &[])?;
    let there = wait_with_progress(Some(started), answers(home));
    timeout(BOOT_WITHIN, there).await.unwrap_or_else(|_| {
        Err(Failed::waiting(format!(
            "the agent has not answered within {BOOT_WITHIN:?}; startup continues in the background"
        )))
    })?;
    print_message("started");
    Ok(())
}

/// Shows the node's progress until it is a voter.
async fn wait_until_voter(home: &Home, started: Option<Started>) -> Result<(), Failed> {
    let votes = async {
        answers(home).await?;
        until_it_votes(&node_options(home)).await
    };
    wait_with_progress(started, votes).await
}

/// Waits for `wanted` while relaying the background process's messages. Fails if the process exits.
async fn wait_with_progress(
    started: Option<Started>,
    wanted: impl Future<Output = Result<(), Failed>>,
) -> Result<(), Failed> {
    let ended = async {
        let Some(Started { mut child, log, from }) = started else { return std::future::pending().await };
        let mut shown = from;
        loop {
            shown += print_progress(&log, shown);
            check_running(&mut child, &log)?;
            sleep(POLL_INTERVAL).await;
        }
    };
    tokio::select! {
        outcome = wanted => outcome,
        ended = ended => ended,
    }
}

/// Prints the complete lines that `pkgctl serve` has logged since offset `from`, skipping those of the agent. Returns
/// the number of bytes consumed.
fn print_progress(log: &Path, from: u64) -> u64 {
    let Ok(text) = read_from(log, from) else { return 0 };
    let whole = text.iter().rposition(|byte| *byte == b'\n').map_or(0, |last| last + 1);
    let lines = String::from_utf8_lossy(&text[..whole]);
    for message in lines.lines().filter_map(|line| line.strip_prefix(MESSAGE_PREFIX)) {
        print_message(message);
    }
    whole as u64
}

fn read_from(log: &Path, from: u64) -> std::io::Result<Vec<u8>> {
    let mut file = std::fs::File::open(log)?;
    file.seek(SeekFrom::Start(from))?;
    let mut text = Vec::new();
    file.take(SHOW_MAX_BYTES).read_to_end(&mut text)?;
    Ok(text)
}

/// Fails with the end of the log if the process has exited.
fn check_running(child: &mut Child, log: &Path) -> Result<(), Failed> {
    let Ok(Some(status)) = child.try_wait() else { return Ok(()) };
    let text = std::fs::read_to_string(log).unwrap_or_default();
    let lines: Vec<&str> = text.lines().collect();
    let last = lines[lines.len().saturating_sub(LOG_LINES)..].join("\n");
    Err(Failed::outcome(format!("the node's process exited ({status}); last lines of {}:\n{last}", log.display())))
}
