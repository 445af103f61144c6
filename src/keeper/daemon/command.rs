//! The entry point of `pkgctl keeper`: command line, logging and exit code.

use std::ffi::OsString;
use std::io::ErrorKind;
use std::os::fd::RawFd;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::Parser;
use clap::error::ErrorKind as ClapErrorKind;
use tracing_subscriber::filter::{LevelFilter, Targets};

use super::start::block_signals;
use super::upgrade::FORMAT;
use super::{Options, WatchdogOptions, run};
use crate::bounded;
use crate::config::{Config, FILE_LIMIT, Places, Scheduling, WATCHDOG_TIMEOUT};
use crate::keeper::core::Enforcement;
use crate::package::Millis;

/// The command line is wrong.
const EXIT_USAGE: u8 = 2;
/// Internal options for in-place upgrades.
pub(crate) const RESUME: &str = "resume";
pub(crate) const CAN_RESUME: &str = "can-resume";

/// Renew this node's lease and run its resources. Started by systemd or by the agent.
#[derive(Debug, Parser)]
#[command(name = "pkgctl keeper", version)]
struct Arguments {
    /// Root directory for all of this node's files.
    #[arg(long, value_name = "DIR")]
    root: Option<PathBuf>,
    /// The agent's configuration file; command-line options override its settings.
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Real-time scheduling mode: auto, fifo or best-effort.
    #[arg(long, value_name = "WORD", value_parser = scheduling)]
    scheduling: Option<Scheduling>,
    /// Stop renewing the lease after the agent has been unresponsive for this long.
    #[arg(long, value_name = "TIME")]
    agent_grace: Option<Millis>,
    /// Watchdog device; by default, no watchdog is used.
    #[arg(long, value_name = "PATH")]
    watchdog: Option<PathBuf>,
    /// Reset the machine if the keeper stalls for this long; the default depends on the cluster's profile.
    #[arg(long, value_name = "TIME", value_parser = watchdog_timeout)]
    watchdog_timeout: Option<Millis>,
    /// Resume after an in-place upgrade, from the state in this file descriptor.
    #[arg(long = RESUME, value_name = "FD", hide = true)]
    resume: Option<RawFd>,
    /// Exit with 0 if this executable can resume from state in this format.
    #[arg(long = CAN_RESUME, value_name = "FORMAT", hide = true)]
    can_resume: Option<u32>,
    /// Minimum severity to log.
    #[arg(long, value_name = "LEVEL")]
    log: Option<String>,
}

impl Arguments {
    /// Loads the configuration file and applies the command-line overrides.
    fn resolve(self) -> Result<(Options, String), String> {
        let places = Places::under(self.root.as_deref());
        // The systemd unit names the default file, which is optional. A failed in-place upgrade would stop all resources.
        let is_optional = self.config == Some(places.config_file()) || self.resume.is_some();
        let read = |path: &PathBuf| match bounded::read_text(path, FILE_LIMIT) {
            Ok(text) => Config::parse(&path.display().to_string(), &text).map_err(|bad| bad.to_string()),
            Err(why) if why.kind() == ErrorKind::NotFound && is_optional => Ok(Config::default()),
            Err(why) => Err(format!("cannot read {}: {why}", path.display())),
        };
        let config = match self.config.as_ref().map_or_else(|| Ok(Config::default()), read) {
            Err(_) if self.resume.is_some() && places.last_valid_config().exists() => read(&places.last_valid_config()),
            config => config,
        }?;
        let timeout = self.watchdog_timeout.or(config.watchdog_timeout);
        let watchdog = self.watchdog.or(config.watchdog).map(|path| WatchdogOptions { path, timeout });
        let options = Options {
            places,
            scheduling: self.scheduling.unwrap_or(config.scheduling),
            agent_grace: self.agent_grace.unwrap_or(config.agent_grace).duration(),
            watchdog,
            inherited: self.resume,
            enforcement: Enforcement::Kernel,
        };
        Ok((options, self.log.unwrap_or(config.log)))
    }
}

fn watchdog_timeout(text: &str) -> Result<Millis, String> {
    let given = text.parse::<Millis>().map_err(|bad| bad.to_string())?;
    let within = WATCHDOG_TIMEOUT.contains(&given);
    within
        .then_some(given)
        .ok_or_else(|| format!("must be between {} and {}", WATCHDOG_TIMEOUT.start(), WATCHDOG_TIMEOUT.end()))
}

fn scheduling(word: &str) -> Result<Scheduling, String> {
    let known = [Scheduling::Auto, Scheduling::Fifo, Scheduling::BestEffort];
    known.into_iter().find(|s| s.word() == word).ok_or_else(|| "must be auto, fifo or best-effort".to_owned())
}

/// Parses the arguments and runs a keeper until it is stopped.
pub fn main(arguments: &[OsString]) -> ExitCode {
    let name = OsString::from("pkgctl keeper");
    let arguments = match Arguments::try_parse_from(std::iter::once(&name).chain(arguments)) {
        Ok(arguments) => arguments,
        Err(e) => {
            // A failure to print cannot be reported anywhere.
            let _ = e.print();
            let asked = matches!(e.kind(), ClapErrorKind::DisplayHelp | ClapErrorKind::DisplayVersion);
            return if asked { ExitCode::SUCCESS } else { ExitCode::from(EXIT_USAGE) };
        }
    };
    if let Some(format) = arguments.can_resume {
        return if format == FORMAT { ExitCode::SUCCESS } else { ExitCode::FAILURE };
    }
    match arguments.resolve() {
        Ok((options, log)) => serve(&options, &log),
        Err(why) => {
            eprintln!("pkgctl keeper: {why}");
            ExitCode::from(EXIT_USAGE)
        }
    }
}

/// Runs a keeper until it is stopped. `log` is the minimum severity to log.
pub fn serve(options: &Options, log: &str) -> ExitCode {
    let blocked = block_signals();
    let filter = super::log::parse_filter(log).unwrap_or_else(|| Targets::new().with_default(LevelFilter::INFO));
    super::log::install(filter, false);
    match blocked.and_then(|()| run(options)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(why) => {
            // Bypass the log queue, whose thread dies when the process exits.
            eprintln!("pkgctl keeper: {why}");
            ExitCode::FAILURE
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resolved(arguments: &[&str]) -> Result<(Options, String), String> {
        Arguments::try_parse_from(std::iter::once(&"pkgctl keeper").chain(arguments)).unwrap().resolve()
    }

    #[test]
    fn options_override_the_configuration_file() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("agent.toml");
        std::fs::write(&file, "agent_grace = \"20s\"\nwatchdog = \"/dev/watchdog1\"\nlog = \"debug\"\n").unwrap();
        let file = file.to_str().unwrap();
        let (options, log) = resolved(&["--config", file, "--watchdog-timeout", "30s"]).unwrap();
        let watchdog = WatchdogOptions { path: "/dev/watchdog1".into(), timeout: Some(Millis::from_secs(30)) };
        assert_eq!(options.watchdog, Some(watchdog));
        assert_eq!((Millis::from(options.agent_grace), log.as_str()), (Millis::from_secs(20), "debug"));
        let (options, _) = resolved(&["--config", file, "--watchdog", "/dev/watchdog", "--agent-grace", "7s"]).unwrap();
        assert_eq!(options.watchdog.unwrap().path, PathBuf::from("/dev/watchdog"));
        assert_eq!(Millis::from(options.agent_grace), Millis::from_secs(7));
    }

    #[test]
    fn only_the_default_file_may_be_missing_and_all_errors_are_reported() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("agent.toml");
        assert!(resolved(&["--config", file.to_str().unwrap()]).unwrap_err().contains("cannot read"));
        resolved(&["--config", file.to_str().unwrap(), "--resume", "9"]).unwrap();
        let root = dir.path().to_str().unwrap();
        let (options, log) = resolved(&["--root", root, "--config", &format!("{root}/etc/pkgctl/agent.toml")]).unwrap();
        assert_eq!((options.watchdog, log.as_str()), (None, "info"));
        std::fs::write(&file, "watchdog = 1\nlog = \"loud\"\n").unwrap();
        let why = resolved(&["--config", file.to_str().unwrap()]).unwrap_err();
        assert!(why.contains("agent.toml:1") && why.contains("agent.toml:2"), "{why}");
    }

    #[test]
    fn a_watchdog_that_would_reset_healthy_machines_is_refused() {
        for bad in ["1s", "2h", "ten"] {
            assert!(Arguments::try_parse_from(["pkgctl keeper", "--watchdog-timeout", bad]).is_err(), "{bad}");
        }
    }
}
