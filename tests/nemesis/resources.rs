//! Each package's resources other than its address. All run the same program, directly or through a control script, so
//! the checks cover both kinds. Some also mount a filesystem.
//!
//! OCF agents are omitted: they use the same mechanism as scripts, and those that run arbitrary programs do not pass on
//! the token.

use std::fs::{self, Permissions};
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use anyhow::Result;

use crate::disks::Disks;
use crate::testbed::PKGCTL;

/// Determines how quickly a script detects that its program has exited.
const CHECK: &str = "check = { every = \"500ms\", failures = 2 }\n";

#[derive(Debug)]
pub struct Resources {
    /// The control script, or `None` if the program runs directly.
    script: Option<PathBuf>,
    /// The disks and mount point of a filesystem that precedes the program.
    disk: Option<(Disks, PathBuf)>,
}

impl Resources {
    /// Every third package gets a script. It and the mount point are in `scratch`.
    pub fn new(number: usize, name: &str, disks: Option<Disks>, scratch: &Path) -> Self {
        let script = (number % 3 == 2).then(|| scratch.join(name));
        let disk = disks.map(|disks| (disks, scratch.join(format!("{name}.mount"))));
        Self { script, disk }
    }

    /// The resources as TOML. The last one listens on `at` and records heartbeats.
    pub fn to_toml(&self, at: SocketAddr, beats: &Path, restarts: u32) -> Result<String> {
        let (at, beats) = (at.to_string(), beats.display().to_string());
        let words = ["demo-program", "--listen", &at, "--beats", &beats];
        let restarts = format!("restarts = {restarts}\n");
        let filesystem = self.disk.as_ref().map(|(disks, mount)| {
            let device = disks.path();
            format!(
                "[[resource]]\nkind = \"filesystem\"\ndevice = {device:?}\nmount = {mount:?}\ntype = \"ext4\"\nunfenced = true\n\
                 failover_without_fencing = true\n"
            )
        });
        let program = match &self.script {
            None => {
                let command = [&[PKGCTL], &words[..]].concat();
                format!("[[resource]]\nkind = \"program\"\n{restarts}command = {command:?}\n")
            }
            Some(path) => {
                fs::write(path, script(&words.join(" ")))?;
                fs::set_permissions(path, Permissions::from_mode(0o755))?;
                format!("[[resource]]\nkind = \"script\"\n{restarts}{CHECK}script = {path:?}\n")
            }
        };
        Ok(filesystem.unwrap_or_default() + &program)
    }
}

/// Nodes share the directory, so each has its own PID file. `status` checks the command line, because a stale PID may
/// have been reused.
fn script(words: &str) -> String {
    format!(
        "#!/bin/sh\npid=\"$0.$HOSTNAME\"\ncase $1 in\n  start) {PKGCTL} {words} & echo $! >\"$pid\" ;;\n  stop) kill \"$(cat \
         \"$pid\")\"; rm -f \"$pid\" ;;\n  status) grep -q demo-program \"/proc/$(cat \"$pid\")/cmdline\" || exit 1 ;;\nesac \
         2>/dev/null\n"
    )
}
