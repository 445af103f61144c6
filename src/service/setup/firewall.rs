//! Detects the firewall and suggests the commands that open the cluster port. It never runs them.

use std::fs;
use std::process::Command;

/// A firewall that blocks ports by default.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Firewall {
    Firewalld,
    Ufw,
}

impl Firewall {
    /// Detects the active firewall.
    pub fn found() -> Option<Self> {
        let firewalld = Command::new("systemctl").args(["is-active", "--quiet", "firewalld"]).status();
        if firewalld.is_ok_and(|status| status.success()) {
            return Some(Firewall::Firewalld);
        }
        let ufw = fs::read_to_string("/etc/ufw/ufw.conf").unwrap_or_default();
        ufw.lines().any(|line| line.trim().eq_ignore_ascii_case("ENABLED=yes")).then_some(Firewall::Ufw)
    }

    /// The commands that open the port.
    pub fn open(self, port: u16) -> Vec<String> {
        match self {
            Firewall::Firewalld => vec![
                format!("firewall-cmd --permanent --add-port={port}/tcp --add-port={port}/udp"),
                "firewall-cmd --reload".to_owned(),
            ],
            Firewall::Ufw => vec![format!("ufw allow {port}/tcp"), format!("ufw allow {port}/udp")],
        }
    }
}
