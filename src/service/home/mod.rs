//! Runs a node without systemd: one directory holds all of its files, and one process supervises its agent and keeper.
//!
//! - `settings`: the node's settings, from its configuration file, the command line or prompts.
//! - `serve`: `pkgctl serve`. `supervise`: restarts and stops the daemons. `enter`: creates or joins a cluster.
//! - `boot`: lite-raft's `first-boot`, `start` and `stop`. `node_list`: parses lite-raft's `conf/`.
//! - `witness`: runs one witness node per cluster. `port_holder`: the port that they share.
//! - `server`: locks a directory, and finds, starts or stops the process that serves it.

use std::fmt::Write as _;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use nix::fcntl::{Flock, FlockArg};

use crate::bounded;
use crate::cli::exit::Failed;
use crate::config::{Config, FILE_LIMIT, Places, REMOVAL_FILE};
use crate::host::own_files;
use crate::net::introduction::SharedSecret;
use crate::package::NodeName;

mod boot;
mod enter;
mod node_list;
mod port_holder;
mod serve;
mod server;
mod settings;
mod supervise;
mod witness;

pub(crate) use boot::first_boot;
pub use boot::{start, stop};
pub use serve::run;
pub use witness::witness;

/// The node's certificate, relative to the state directory. Only a member has one.
const CERTIFICATE: &str = "identity/node.crt";

/// A node's root directory.
#[derive(Clone, Debug)]
struct Home {
    dir: PathBuf,
    places: Places,
}

/// The node's settings in `agent.toml`.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Node {
    name: NodeName,
    listen: SocketAddr,
    http: Option<SocketAddr>,
    snapshot_period: Option<u32>,
}

impl Home {
    /// The node that systemd runs.
    fn of_system() -> Self {
        Self { dir: PathBuf::from("/"), places: Places::under(None) }
    }

    /// Opens the directory, creating it if necessary.
    fn open(dir: &Path) -> Result<Self, Failed> {
        let bad = |e: std::io::Error| Failed::usage(format!("cannot use the directory {}: {e}", dir.display()));
        std::fs::create_dir_all(dir).map_err(bad)?;
        Ok(Self::at(&dir.canonicalize().map_err(bad)?))
    }

    /// Refers to the directory without checking that it exists.
    fn at(dir: &Path) -> Self {
        Self { dir: dir.to_owned(), places: Places::under(Some(dir)) }
    }

    /// Reads `agent.toml`. Returns `None` if it does not exist.
    fn config(&self) -> Result<Option<Config>, Failed> {
        let path = self.places.config_file();
        let shown = path.display().to_string();
        match bounded::read_text(&path, FILE_LIMIT) {
            Ok(text) => Config::parse(&shown, &text).map(Some).map_err(|bad| Failed::usage(bad.to_string())),
            Err(e) if e.kind() == std::io::ErrorKind::NotFound => Ok(None),
            Err(e) => Err(Failed::usage(format!("cannot read {shown}: {e}"))),
        }
    }

    /// Whether the node is or was a cluster member, in which case it needs no bootstrap.
    fn has_state(&self) -> bool {
        let state = self.places.state_dir();
        state.join(CERTIFICATE).exists() || state.join("node.json").exists() || state.join(REMOVAL_FILE).exists()
    }

    /// The log file of the process that serves the directory.
    fn log(&self) -> PathBuf {
        self.places.log_dir().join("agent.log")
    }

    /// Creates the node's directories, and `agent.toml` unless it exists.
    fn write(&self, node: &Node) -> Result<(), Failed> {
        let path = self.places.config_file();
        let bad = |e: std::io::Error| Failed::usage(format!("cannot write {}: {e}", path.display()));
        let dirs = [path.parent().unwrap_or(&self.dir).to_owned(), self.places.run_dir(), self.places.log_dir()];
        for dir in dirs {
            own_files::dir(&dir, 0o755)
                .map_err(|e| Failed::usage(format!("cannot use the directory {}: {e}", dir.display())))?;
        }
        if path.exists() {
            Ok(())
        } else {
            crate::cli::new_file::write(&path, &node.file(), crate::atomic_file::PRIVATE).map_err(bad)
        }
    }

    /// The directory's shared secret. If it has none, the user's is copied into it.
    fn secret(&self) -> Result<Option<SharedSecret>, Failed> {
        if let Some(own) = SharedSecret::read(&self.places.secret_file())? {
            return Ok(Some(own));
        }
        let Some(users) = users_secret() else { return Ok(None) };
        let Some(secret) = SharedSecret::read(&users)? else { return Ok(None) };
        secret.keep(&self.places.secret_file())?;
        Ok(Some(secret))
    }

    /// Like [`Self::secret`], but generates a missing secret and also saves it for the user's other directories.
    fn secret_or_new(&self) -> Result<SharedSecret, Failed> {
        // Lock, so that directories that are created concurrently get the same secret.
        let _one = users_secret().and_then(|path| {
            own_files::dir(path.parent()?, 0o755).ok()?;
            Flock::lock(own_files::lock_file(&path.with_extension("lock")).ok()?, FlockArg::LockExclusive).ok()
        });
        if let Some(secret) = self.secret()? {
            return Ok(secret);
        }
        let made = SharedSecret::make(&self.places.secret_file())?;
        if let Some(users) = users_secret() {
            made.keep(&users)?;
        }
        Ok(made)
    }
}

/// The secret that all of a user's directories share: `pkgctl/secret` in `$XDG_CONFIG_HOME` or `~/.config`.
fn users_secret() -> Option<PathBuf> {
    crate::cli::reach::config_dir().map(|dir| dir.join("secret"))
}

impl Node {
    /// The contents of `agent.toml`.
    fn file(&self) -> String {
        let mut text =
            "# Configuration of the node in this directory. pkgctl's conf/agent.toml explains every key.\n".to_owned();
        // Writing to a string does not fail.
        let _ = writeln!(text, "name = \"{}\"\nlisten = \"{}\"", self.name, self.listen);
        if let Some(http) = &self.http {
            let _ = writeln!(text, "http_listen = \"{http}\"");
        }
        if let Some(period) = &self.snapshot_period {
            let _ = writeln!(text, "snapshot_period = {period}");
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generated_configuration_round_trips() {
        let node = Node {
            name: NodeName::new("n1").unwrap(),
            listen: "10.0.0.1:7420".parse().unwrap(),
            http: Some("10.0.0.1:8091".parse().unwrap()),
            snapshot_period: Some(5000),
        };
        let read = Config::parse("agent.toml", &node.file()).unwrap();
        assert_eq!(
            (read.name.as_ref(), read.listen, read.http_listen),
            (Some(&node.name), Some(node.listen), node.http)
        );
        assert_eq!(read.snapshot_period, 5000);
    }

    #[test]
    fn existing_configuration_is_kept_and_a_removed_node_has_state() {
        let dir = tempfile::tempdir().unwrap();
        let home = Home::open(&dir.path().join("new")).unwrap();
        assert!(!home.has_state() && home.config().unwrap().is_none());
        let node = |name: &str| Node {
            name: NodeName::new(name).unwrap(),
            listen: "127.0.0.1:7420".parse().unwrap(),
            http: None,
            snapshot_period: None,
        };
        home.write(&node("a")).unwrap();
        home.write(&node("b")).unwrap();
        assert_eq!(home.config().unwrap().unwrap().name, Some(NodeName::new("a").unwrap()));
        std::fs::create_dir_all(home.places.state_dir()).unwrap();
        std::fs::write(home.places.state_dir().join(REMOVAL_FILE), "{}").unwrap();
        assert!(home.has_state());
    }
}
