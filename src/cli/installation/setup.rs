//! The arguments of `pkgctl setup`.

use std::net::SocketAddr;

use clap::Parser;

use crate::config::PORT_DEFAULT;

/// `pkgctl setup`.
#[derive(Clone, Debug, Parser)]
pub struct SetupArgs {
    /// The address at which other nodes reach this node [default: the source address of the default route]
    #[arg(long, value_name = "ADDRESS[:PORT]", value_parser = own_address)]
    pub listen: Option<SocketAddr>,
    /// Stop the node and uninstall pkgctl, keeping its data; the node must have left its cluster
    #[arg(long, conflicts_with = "listen")]
    pub remove: bool,
    /// Only create agent.toml if it is missing (for installation scripts)
    #[arg(long, hide = true)]
    pub configure_only: bool,
    /// Also print each step
    #[arg(short, long)]
    pub verbose: bool,
}

fn own_address(text: &str) -> Result<SocketAddr, String> {
    let whole = text.parse().or_else(|_| text.parse().map(|ip: std::net::IpAddr| SocketAddr::new(ip, PORT_DEFAULT)));
    whole.map_err(|_| "expected an IP address of this machine (see `ip address`), with an optional port".to_owned())
}
