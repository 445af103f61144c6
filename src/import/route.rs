//! A route that moves with a package, as an entry in the `routes` of one of its addresses.

use std::net::IpAddr;

use ipnet::IpNet;
use toml::Value;

use super::draft::Part;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Route {
    to: IpNet,
    via: Option<IpAddr>,
    source: Option<IpAddr>,
    device: Option<String>,
}

impl Route {
    pub const DIFFERS: &str = "the route now has the floating address as its source, and an existing route to the \
         same destination takes precedence";
    pub const UNSUPPORTED: &str = "only plain routes to a network, through the interface of one of the package's \
         addresses, are imported: configure this route at boot on every node";

    /// None if a value is invalid, or for a default route, which would capture the cluster's own traffic.
    pub fn new(to: &str, via: Option<&str>, source: Option<&str>, device: Option<&str>) -> Option<Self> {
        let to = to.parse::<IpNet>().ok().or_else(|| to.parse::<IpAddr>().ok().map(IpNet::from))?;
        let [via, source] = [via, source].map(|given| given.map(str::parse::<IpAddr>).transpose().ok());
        (to.prefix_len() > 0).then_some(Self { to, via: via?, source: source?, device: device.map(str::to_owned) })
    }

    /// Adds it to the first address that it can use. False if there is none.
    pub fn add_to(&self, parts: &mut [Part]) -> bool {
        let Some(part) = parts.iter_mut().find(|part| self.can_use(part)) else { return false };
        let via = self.via.map(|via| ("via".to_owned(), via.to_string().into()));
        let route = Value::Table([("to".to_owned(), self.to.to_string().into())].into_iter().chain(via).collect());
        match part.keys.iter_mut().find(|(key, _)| *key == "routes") {
            Some((_, Value::Array(routes))) => routes.push(route),
            _ => part.keys.push(("routes", Value::Array(vec![route]))),
        }
        true
    }

    fn can_use(&self, part: &Part) -> bool {
        let Some(address) = part.text("address").and_then(|text| text.parse::<IpNet>().ok()) else { return false };
        let is_reachable = |via| address.contains(&via) || address.prefix_len() == address.max_prefix_len();
        address.addr().is_ipv4() == self.to.addr().is_ipv4()
            && self.via.is_none_or(is_reachable)
            && self.source.is_none_or(|source| source == address.addr())
            && self.device.as_deref().zip(part.text("device")).is_none_or(|(wanted, device)| wanted == device)
    }
}
