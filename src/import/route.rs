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
    pub(crate) const DIFFERS: &str = "the route now has the floating address as its source, and an existing route to the \
         same destination takes precedence";
    pub(crate) const UNSUPPORTED: &str = "only plain routes to a network, through the interface of one of the package's \
         addresses, are imported: name the interface, remove other options and import again, or configure the route at \
         boot on every node";

    /// None if a value is invalid.
    pub fn new(to: &str, via: Option<&str>, source: Option<&str>, device: Option<&str>) -> Option<Self> {
        let [via, source] = [via, source].map(|given| given.map(str::parse::<IpAddr>).transpose().ok());
        let via = via?;
        let source = source?;
        let to = match to {
            "default" if via.or(source).is_none_or(|address| address.is_ipv4()) => "0.0.0.0/0",
            "default" | "default6" => "::/0",
            network => network,
        };
        let to = to.parse::<IpNet>().ok().or_else(|| to.parse::<IpAddr>().ok().map(IpNet::from))?;
        Some(Self { to, via, source, device: device.map(str::to_owned) })
    }

    /// Adds it to an address that it can use. False if there is none, or if the interface would be a guess.
    pub(crate) fn add_to(&self, parts: &mut [Part]) -> bool {
        let mut usable: Vec<&mut Part> = parts.iter_mut().filter(|part| self.can_use(part)).collect();
        let has_gateway =
            |part: &Part| address_of(part).zip(self.via).is_some_and(|(subnet, via)| subnet.contains(&via));
        let has_one_device = usable.windows(2).all(|pair| pair[0].text("device") == pair[1].text("device"));
        let index = usable.iter().position(|part| has_gateway(part)).or(has_one_device.then_some(0));
        let Some(part) = index.and_then(|index| usable.get_mut(index)) else { return false };
        let via = self.via.map(|via| ("via".to_owned(), via.to_string().into()));
        let route = Value::Table([("to".to_owned(), self.to.to_string().into())].into_iter().chain(via).collect());
        match part.keys.iter_mut().find(|(key, _)| *key == "routes") {
            Some((_, Value::Array(routes))) => routes.push(route),
            _ => part.keys.push(("routes", Value::Array(vec![route]))),
        }
        true
    }

    fn can_use(&self, part: &Part) -> bool {
        let Some(address) = address_of(part) else { return false };
        let is_reachable = |via| {
            address.contains(&via)
                || matches!(via, IpAddr::V6(via) if via.is_unicast_link_local())
                || address.prefix_len() == address.max_prefix_len()
        };
        address.addr().is_ipv4() == self.to.addr().is_ipv4()
            && self.via.is_none_or(is_reachable)
            && self.source.is_none_or(|source| source == address.addr())
            && self.device.as_deref().zip(part.text("device")).is_none_or(|(wanted, device)| wanted == device)
    }
}

fn address_of(part: &Part) -> Option<IpNet> {
    part.text("address")?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_default_route_uses_the_gateways_subnet_and_never_guesses_an_interface() {
        let route = Route::new("default", Some("203.0.113.1"), None, None).unwrap();
        for (public, expected) in [("203.0.113.2/29", [false, true]), ("203.0.113.2/32", [false, false])] {
            let addresses = [("192.168.1.1/32", "lan0"), (public, "wan0")];
            let mut parts = addresses.map(|(address, device)| Part::ip("ip", address, Some(device.to_owned())));
            assert_eq!(route.add_to(&mut parts), expected[1]);
            assert_eq!(parts.map(|part| part.has("routes")), expected);
        }
    }
}
