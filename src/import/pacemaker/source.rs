//! Translates `IPsrcaddr` into an entry in the `source_for` of the package's address.

use std::net::IpAddr;

use ipnet::IpNet;
use toml::Value;

use super::operations;
use super::primitive::Primitive;
use super::resources::Outcome;
use crate::import::draft::Part;

const DEFAULT_ROUTE: &str = "all traffic of the node gets the floating source, and is blocked when the lease ends. Only \
     members, fence devices, NFS, SMB, iSCSI and NVMe keep the node's address: if it needs other storage or services, list \
     only the required networks in `source_for`";

pub struct Source {
    address: IpAddr,
    destination: IpNet,
}

impl Source {
    pub(crate) const UNSUPPORTED: &str = "only the main routing table and an address of the same package are supported: put it in \
         the group of its IPaddr2 and import again, or add `source_for` to that address";

    /// False if none of the parts has the address.
    pub(crate) fn add_to(&self, parts: &mut [Part]) -> bool {
        let address = |part: &Part| Some(part.text("address")?.parse::<IpNet>().ok()?.addr());
        let Some(part) = parts.iter_mut().find(|part| address(part) == Some(self.address)) else { return false };
        let destination = Value::from(self.destination.to_string());
        match part.keys.iter_mut().find(|(key, _)| *key == "source_for") {
            Some((_, Value::Array(all))) if all.contains(&destination) => {}
            Some((_, Value::Array(all))) => all.push(destination),
            _ => part.keys.push(("source_for", Value::Array(vec![destination]))),
        }
        true
    }
}

pub(crate) fn translate<'d>(primitive: &Primitive<'d>) -> Outcome<'d> {
    let Some(source) = read(primitive) else { return primitive.omit(Source::UNSUPPORTED) };
    if source.destination.prefix_len() == 0 {
        primitive.must_resolve("sets the source of the default route", DEFAULT_ROUTE);
    }
    operations::apply(primitive, Part::new("ip", primitive.name()));
    Outcome::Source(source)
}

fn read(primitive: &Primitive<'_>) -> Option<Source> {
    let parameters = &primitive.parameters;
    // The agent needs these to find and rewrite the node's route, which pkgctl leaves alone.
    parameters.ignore(&["cidr_netmask", "metric", "pref", "proto"]);
    let address: IpAddr = parameters.any(&["ipaddress"])?.parse().ok()?;
    let destination = match parameters.any(&["destination"]) {
        None | Some("default" | "0.0.0.0/0") => IpNet::new(address, 0).ok()?,
        Some(given) => given.parse().ok().or_else(|| given.parse::<IpAddr>().ok().map(IpNet::from))?,
    };
    let is_main = matches!(parameters.any(&["table"]), None | Some("main" | "254"));
    is_main.then(|| Source { address, destination: destination.trunc() })
}
