//! Settings of the plain HTTP listeners.

use std::net::SocketAddr;

use super::Config;
use crate::package::file::{At, Diagnostics, Keys};

const STATUS_LISTEN: &str = "status_listen = \"10.0.0.1:7421\"";
const HTTP_HOSTS: &str = "http_hosts = [\"status.example.com\"]";

/// The listener settings besides `http_listen`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct HttpOptions {
    /// The read-only listener for metrics and the status page.
    pub status_listen: Option<SocketAddr>,
    /// Further names that both listeners accept in the Host header.
    pub hosts: Vec<String>,
}

impl HttpOptions {
    pub(super) fn read(keys: &Keys<'_>, config: &Config, report: &mut Diagnostics) -> Self {
        let others = [("listen", config.listen), ("http_listen", config.http_listen)];
        let status_listen = address(keys, "status_listen", STATUS_LISTEN, &others, report);
        let mut hosts = Vec::new();
        for given in keys.texts("http_hosts", HTTP_HOSTS, report).map_or_default(At::into_inner) {
            let name = given.get_ref().trim_end_matches('.');
            if name.is_empty() || !name.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c)) {
                let what = "'http_hosts' must list host names, without a scheme, port or wildcard";
                report.add(given.span(), what, format!("write {HTTP_HOSTS}"));
            }
            hosts.push(name.to_owned());
        }
        Self { status_listen, hosts }
    }
}

/// A listener's address, which must not overlap with `others`. A port alone listens on loopback.
pub(super) fn address(
    keys: &Keys<'_>,
    key: &str,
    example: &str,
    others: &[(&str, Option<SocketAddr>)],
    report: &mut Diagnostics,
) -> Option<SocketAddr> {
    let given = keys.text(key, example, report)?;
    let text = *given.get_ref();
    let local = || text.trim_prefix(':').parse::<u16>().map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
    let Ok(address) = text.parse::<SocketAddr>().or_else(|_| local()) else {
        let remedy = format!("write {example}, or just a port to listen on localhost");
        report.add(given.span(), format!("'{key}' must be an IP address with a port"), remedy);
        return None;
    };
    let overlaps = |other: SocketAddr| {
        other.port() == address.port()
            && (other.ip() == address.ip() || address.ip().is_unspecified() || other.ip().is_unspecified())
    };
    let what = match others.iter().find(|(_, other)| other.is_some_and(overlaps)) {
        Some((other, _)) => format!("is already used by '{other}'"),
        None if address.port() == 0 || address.ip().is_multicast() => {
            "is not an address that a client can reach".to_owned()
        }
        None => return Some(address),
    };
    report.add(given.span(), format!("{address} {what}"), format!("write {example}"));
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_listener_settings_are_reported() {
        for (text, message) in [
            ("http_listen = \"0.0.0.0:80\"\nstatus_listen = \"80\"", "already used by 'http_listen'"),
            ("listen = \"10.0.0.1\"\nstatus_listen = \"10.0.0.1:7420\"", "already used by 'listen'"),
            ("status_listen = \"n1\"", "'status_listen' must be an IP address with a port"),
            ("http_hosts = [\"http://a.example\"]", "must list host names"),
        ] {
            let problems = Config::parse("agent.toml", text).unwrap_err();
            assert!(problems.count() == 1 && problems.to_string().contains(message), "{text}: {problems}");
        }
    }
}
