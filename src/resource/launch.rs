//! Recognizes client commands that ask a daemon to run a workload. The workload is then the daemon's child, outside the lease.
//!
//! The input is the command line of a running process, so wrapper scripts make no difference.

use serde::{Deserialize, Serialize};

const CONTAINER_STARTS: &[&str] = &["run", "start", "up"];
/// Clients of daemons other than systemd, with their subcommands that start a workload. Podman has no daemon.
const DAEMON_CLIENTS: [(&str, &[&str]); 9] = [
    ("docker", CONTAINER_STARTS),
    ("docker-compose", CONTAINER_STARTS),
    ("nerdctl", CONTAINER_STARTS),
    ("ctr", CONTAINER_STARTS),
    ("lxc", &["start", "launch"]),
    ("incus", &["start", "launch"]),
    ("machinectl", &["start"]),
    ("virsh", &["start", "create"]),
    ("monit", &["start"]),
];
/// Subcommands whose own arguments could be mistaken for a start: `docker exec app start`.
const OTHER_SUBCOMMANDS: [&str; 8] = ["exec", "logs", "inspect", "ps", "status", "stop", "kill", "rm"];

/// A request to a daemon.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Launch {
    /// systemd was asked to start or restart these units.
    Units { names: Vec<String>, restart: bool },
    /// `systemd-run` was called with these arguments.
    Transient { arguments: Vec<String> },
    /// A daemon whose workloads cannot be traced was called, for example by `docker run`.
    Daemon { client: String },
}

impl Launch {
    /// The file names of all recognized clients.
    pub fn programs() -> impl Iterator<Item = &'static str> {
        let own_syntax = ["systemctl", "systemd-run", "busctl", "dbus-send", "gdbus", "at"];
        own_syntax.into_iter().chain(DAEMON_CLIENTS.map(|(name, _)| name))
    }

    /// Classifies a process by the file name of its program and its whole command line.
    pub fn parse(program: &str, command: &[String]) -> Option<Self> {
        let (called, arguments) = command.split_first()?;
        let has = |words: &[&str]| arguments.iter().any(|argument| words.contains(&argument.as_str()));
        let daemon = |client: &str| Some(Self::Daemon { client: client.to_owned() });
        match program {
            "systemctl" | "systemd-run" if has(&["--scope", "-H", "--host"]) => None,
            "systemd-run" if has(&["--user"]) => daemon("systemd-run --user"),
            "systemd-run" => Some(Self::Transient { arguments: arguments.to_vec() }),
            "systemctl" if has(&["--user"]) && has(&["start"]) => daemon("systemctl --user start"),
            "systemctl" if has(&["--user"]) => None,
            "systemctl" | "busctl" | "dbus-send" | "gdbus" => units(arguments, has(&["--now"])),
            // atq and atrm are links to the same program.
            "at" if called.ends_with("atq") || called.ends_with("atrm") || has(&["-l", "-r", "-d", "-c", "-V"]) => None,
            "at" => daemon("at"),
            _ => {
                let (_, starts) = DAEMON_CLIENTS.iter().find(|(name, _)| *name == program)?;
                let mut words =
                    arguments.iter().map(String::as_str).take_while(|word| !OTHER_SUBCOMMANDS.contains(word));
                daemon(&format!("{program} {}", words.find(|word| starts.contains(word))?))
            }
        }
    }

    /// The client and subcommand, if a configured command is a [`Launch::Daemon`].
    pub(crate) fn daemon_client(command: &[String]) -> Option<String> {
        Self::parse(file_name(command.first()?), command)?.client().map(str::to_owned)
    }

    /// The client and subcommand of a [`Launch::Daemon`].
    pub fn client(&self) -> Option<&str> {
        match self {
            Self::Daemon { client } => Some(client),
            Self::Units { .. } | Self::Transient { .. } => None,
        }
    }

    /// Whether a transient unit with this `ExecStart` resulted from the request. systemd-run makes the path absolute.
    pub fn runs(&self, command: &[String]) -> bool {
        let (Self::Transient { arguments }, Some((program, rest))) = (self, command.split_first()) else {
            return false;
        };
        arguments
            .strip_suffix(rest)
            .and_then(<[String]>::last)
            .is_some_and(|given| file_name(given) == file_name(program))
    }
}

/// The units that follow a systemctl verb or a D-Bus method that starts them.
fn units(arguments: &[String], now: bool) -> Option<Launch> {
    let (at, restart) = arguments.iter().enumerate().find_map(|(at, word)| match word.rsplit('.').next()? {
        "start" | "StartUnit" => Some((at, false)),
        "enable" if now => Some((at, false)),
        "restart" | "reload-or-restart" | "RestartUnit" => Some((at, true)),
        _ => None,
    })?;
    let full_name = |word: &String| match word.trim_start_matches("string:") {
        name if can_start_service(name) => name.to_owned(),
        name => format!("{}.service", name.trim_end_matches(".socket")),
    };
    let names = arguments[at + 1..].iter().filter(|word| !word.starts_with('-')).map(full_name).collect();
    Some(Launch::Units { names, restart })
}

/// Whether a unit is a service, or starts services without waiting for a client.
pub(crate) fn can_start_service(unit: &str) -> bool {
    [".service", ".target", ".timer", ".path"].iter().any(|suffix| unit.ends_with(suffix))
}

fn file_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

/// The problem with a [`Launch::Daemon`], and its remedy.
pub(crate) fn daemon_problem(client: &str) -> (String, String) {
    let is_container = ["docker", "nerdctl", "ctr"].iter().any(|engine| client.starts_with(engine));
    let instead = if is_container {
        "use kind = \"container\" (Podman), which needs no daemon"
    } else {
        "start the service directly"
    };
    (
        format!("`{client}` hands the service to a daemon, which would keep it running if the node lost its lease"),
        format!("{instead}, or set unfenced = true to accept the risk"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(line: &str) -> Vec<String> {
        line.split(' ').map(str::to_owned).collect()
    }

    fn parse(line: &str) -> Option<Launch> {
        Launch::parse(file_name(&words(line)[0]), &words(line))
    }

    #[test]
    fn requests_to_start_units_name_them() {
        for (line, names, restart) in [
            ("/bin/systemctl --no-pager start nginx app.target", "nginx.service app.target", false),
            ("systemctl enable --now php8.2-fpm", "php8.2-fpm.service", false),
            ("systemctl restart -q db@1.service", "db@1.service", true),
            ("dbus-send /x org.freedesktop.systemd1.Manager.StartUnit string:a.service", "a.service", false),
        ] {
            assert_eq!(parse(line), Some(Launch::Units { names: words(names), restart }), "{line}");
        }
    }

    #[test]
    fn queries_and_commands_that_keep_their_children_are_not_launches() {
        let harmless = "systemctl is-active a|systemctl reload a|systemctl enable a|systemd-run --scope a|docker ps|\
                        docker exec app start|podman run app|at -l|nginx start";
        for line in harmless.split('|') {
            assert_eq!(parse(line), None, "{line}");
        }
        assert_eq!(Launch::parse("at", &words("atrm 3")), None);
    }

    #[test]
    fn other_daemons_are_reported_without_arguments_which_can_be_secret() {
        let client = |line| Launch::daemon_client(&words(line));
        assert_eq!(client("/usr/bin/docker run -e PASSWORD=x app").as_deref(), Some("docker run"));
        assert_eq!(client("docker-compose -f a.yml up -d").as_deref(), Some("docker-compose up"));
        assert_eq!(client("at now").as_deref(), Some("at"));
    }

    #[test]
    fn a_transient_unit_is_matched_by_its_whole_command() {
        let launch = parse("systemd-run --unit x sleep 60").unwrap();
        assert!(launch.runs(&words("/usr/bin/sleep 60")));
        assert!(!launch.runs(&words("/usr/bin/sleep 6")) && !launch.runs(&words("/usr/bin/other 60")));
    }
}
