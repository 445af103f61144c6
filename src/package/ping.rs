//! The package key `ping`: addresses, such as the gateway, that the owner should be able to reach.
//!
//! It is stored in the options of the package's first address, which is its place in the log and in the API.

use std::net::IpAddr;

use super::file::{At, Diagnostics, Keys};
use super::problem::quoted;
use super::{Package, Resource};

const EXAMPLE: &str = "ping = [\"10.0.0.1\"]";
const TARGETS_MAX: usize = 8;

impl Package {
    /// The first ip resource, with the addresses of `ping`, if there are any.
    pub(crate) fn ping(&self) -> Option<(&Resource, &[IpAddr])> {
        self.resources.iter().find_map(|resource| {
            let targets = resource.options.ip.ping.as_slice();
            (!targets.is_empty()).then_some((resource, targets))
        })
    }
}

/// Reads the key into the first ip resource. `is_complete` means that no resource is missing because it was invalid.
pub(super) fn read(keys: &Keys<'_>, resources: Vec<&mut Resource>, is_complete: bool, report: &mut Diagnostics) {
    let Some(given) = keys.texts("ping", EXAMPLE, report).filter(|given| !given.get_ref().is_empty()) else { return };
    if given.get_ref().len() > TARGETS_MAX {
        let what = format!("'ping' lists more than {TARGETS_MAX} addresses");
        return report.add(given.span(), what, "list only the gateways");
    }
    let floating: Vec<IpAddr> = resources.iter().filter_map(|one| Some(one.hold().address()?.address)).collect();
    let mut targets: Vec<IpAddr> = given.get_ref().iter().filter_map(|one| target(one, &floating, report)).collect();
    targets.sort();
    targets.dedup();
    match resources.into_iter().find(|resource| resource.hold().address().is_some()) {
        Some(first) => first.options.ip.ping = targets,
        None if is_complete => report.add(given.span(), "'ping' needs an ip resource", "add one, or remove 'ping'"),
        None => {}
    }
}

fn target(given: &At<&str>, floating: &[IpAddr], report: &mut Diagnostics) -> Option<IpAddr> {
    let text = given.get_ref().trim();
    let what = match text.parse().map(|address: IpAddr| address.to_canonical()) {
        Err(_) => "is not an IP address; host names and prefix lengths are not accepted",
        Ok(address) if floating.contains(&address) => "is a floating IP of this package",
        Ok(IpAddr::V6(address)) if address.is_unicast_link_local() => {
            "is link-local; use a global address of that router"
        }
        Ok(address) if address.is_loopback() || address.is_multicast() || address.is_unspecified() => {
            "is not the address of another machine"
        }
        Ok(address) => return Some(address),
    };
    report.add(given.span(), format!("{} {what}", quoted(text)), format!("list the gateway, for example {EXAMPLE}"));
    None
}

#[cfg(test)]
mod tests {
    use crate::package::text::restart_needed;
    use crate::package::{Package, parse, to_toml};

    const IP: &str = "kind = 'ip'\naddress = '10.0.0.9/24'";

    fn file(ping: &str, resource: &str) -> String {
        format!("name = 'p'\nnodes = ['n1']\nping = [{ping}]\n[[resource]]\n{resource}")
    }

    #[test]
    fn it_is_stored_written_back_and_changed_without_a_restart() {
        let package = parse("p", &file("'fd00::1', ' 10.0.0.1', '10.0.0.1'", IP)).unwrap();
        assert!(to_toml(&package).contains("ping = [\"10.0.0.1\", \"fd00::1\"]\n\n[[resource]]"));
        assert_eq!(parse("p", &to_toml(&package)).unwrap(), package);
        assert_eq!(serde_json::from_value::<Package>(serde_json::to_value(&package).unwrap()).unwrap(), package);
        assert_eq!(restart_needed(&parse("p", &file("", IP)).unwrap(), &package), [""; 0]);
    }

    #[test]
    fn all_problems_are_reported_at_once() {
        let problems = parse("p", &file("'gateway', '10.0.0.9', 'fe80::1', '127.0.0.1'", IP)).unwrap_err();
        assert_eq!(problems.problems.len(), 4, "{problems}");
        let problems = parse("p", &file("'10.0.0.1'", "kind = 'health_port'\nport = 1")).unwrap_err();
        assert!(problems.to_string().contains("needs an ip resource"), "{problems}");
    }
}
