//! The keys `announce`, `label`, `routes` and `tickle` of kind `ip`.

use std::net::IpAddr;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use toml::Value;
use toml::de::DeValue;

use super::Options;
use super::ip::DEVICE_MAX_BYTES;
use super::{Kind, ProgramResource};
use crate::package::file::{At, Diagnostics, Keys};
use crate::package::problem::quoted;
use crate::package::{Resource, ResourceName};

const ROUTES: &str = "routes = [{ to = \"10.20.0.0/16\", via = \"10.0.0.1\" }]";
const ROUTES_MAX: usize = 64;

/// How the network learns where an address is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Announce {
    /// By gratuitous ARP or neighbour advertisements, after a probe for conflicts.
    #[default]
    Arp,
    /// By other means, such as a load balancer or a provider's API.
    None,
    /// By a routing daemon, which exports a route that ends with the lease.
    Route,
}

impl Announce {
    const ALL: [(Self, &'static str); 3] = [(Self::Arp, "arp"), (Self::None, "none"), (Self::Route, "route")];

    pub(crate) fn is_arp(&self) -> bool {
        *self == Self::Arp
    }
}

/// A route that has the floating address as its source.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct IpRoute {
    pub(crate) to: IpNet,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) via: Option<IpAddr>,
}

/// The optional settings of an address. Defaults are not serialized, so that the previous release can read the resource.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct IpOptions {
    #[serde(skip_serializing_if = "Announce::is_arp")]
    pub(crate) announce: Announce,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) label: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) routes: Vec<IpRoute>,
    /// The package's key; see `package::ping`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) ping: Vec<IpAddr>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) no_tickle: bool,
    /// The key `source_for`, in requests to the keeper. A definition stores it in `Options`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) source_destinations: Vec<IpNet>,
}

impl IpOptions {
    pub(crate) fn is_default(&self) -> bool {
        *self == Self::default()
    }

    pub(super) fn values(&self) -> Vec<(&'static str, Value)> {
        let Self { announce, label, routes, ping: _, no_tickle, source_destinations: _ } = self;
        let mut values = Vec::new();
        let word = Announce::ALL.into_iter().find(|(one, _)| one == announce && !one.is_arp());
        values.extend(word.map(|(_, word)| ("announce", word.into())));
        values.extend(label.iter().map(|label| ("label", label.as_str().into())));
        let table = |route: &IpRoute| {
            let via = route.via.map(|via| ("via".to_owned(), via.to_string().into()));
            Value::Table([("to".to_owned(), route.to.to_string().into())].into_iter().chain(via).collect())
        };
        values.extend((!routes.is_empty()).then(|| ("routes", Value::Array(routes.iter().map(table).collect()))));
        values.extend(no_tickle.then(|| ("tickle", false.into())));
        values
    }
}

impl Resource {
    /// All options of an address that the keeper needs, unless all have their defaults.
    pub(crate) fn keeper_ip_options(&self) -> Option<IpOptions> {
        let options = IpOptions { source_destinations: self.options.source_for.clone(), ..self.options.ip.clone() };
        (!options.is_default()).then_some(options)
    }

    /// Whether it is an address with `announce = "route"`.
    pub(crate) fn announces_route(&self) -> bool {
        self.options.ip.announce == Announce::Route
    }

    /// The implicit resource that holds the route of an address with `announce = "route"`. It is never stored.
    pub(crate) fn route_holder(&self) -> Option<Self> {
        let Kind::Ip(ip) = &self.kind else { return None };
        if !self.announces_route() {
            return None;
        }
        let name = ResourceName::new(format!("{}.route", self.name)).ok()?;
        let program = ProgramResource::internal(["leased-route", &ip.address.to_string()]);
        let options =
            Options { ip: self.options.ip.clone(), internal_program: Some(Box::new(program)), ..Options::default() };
        Some(Self { name, options, check: None, ..self.clone() })
    }

    pub(super) fn is_route_holder(&self) -> bool {
        self.announces_route() && self.options.internal_program.is_some()
    }

    /// Passes the metric to a route holder. Other resources are unchanged.
    pub(crate) fn set_route_metric(&mut self, metric: u32) {
        if self.is_route_holder()
            && let Some(program) = &mut self.options.internal_program
        {
            program.command.push(metric.to_string());
        }
    }
}

/// Reads the options of an ip resource. `address` is none if it is invalid, which is reported elsewhere.
pub(super) fn read(keys: &Keys<'_>, address: Option<IpAddr>, report: &mut Diagnostics) -> IpOptions {
    IpOptions {
        announce: announce(keys, report).unwrap_or_default(),
        label: label(keys, address, report),
        routes: routes(keys, address, report),
        ping: Vec::new(),
        no_tickle: !keys.truth("tickle", true, report),
        source_destinations: Vec::new(),
    }
}

fn announce(keys: &Keys<'_>, report: &mut Diagnostics) -> Option<Announce> {
    let given = keys.text("announce", "announce = \"none\"", report)?;
    let found = Announce::ALL.into_iter().find(|(_, word)| word.eq_ignore_ascii_case(given.get_ref().trim()));
    if found.is_none() {
        let what = format!("'announce' cannot be {}", quoted(given.get_ref()));
        report.add(given.span(), what, "use \"arp\" (the default), \"none\" or \"route\" (for a BGP daemon)");
    }
    found.map(|(announce, _)| announce)
}

fn label(keys: &Keys<'_>, address: Option<IpAddr>, report: &mut Diagnostics) -> Option<String> {
    let given = keys.text("label", "label = \"eth0:web\"", report)?;
    let label = given.get_ref().trim();
    if address.is_some_and(|address| address.is_ipv6()) {
        report.add(given.span(), "Linux has no labels for IPv6 addresses", "remove 'label'");
    } else if !(1..=DEVICE_MAX_BYTES).contains(&label.len()) || !label.bytes().all(|byte| byte.is_ascii_graphic()) {
        let remedy = format!("use 1 to {DEVICE_MAX_BYTES} ASCII characters without spaces, such as \"eth0:web\"");
        report.add(given.span(), format!("{} is not a valid label", quoted(label)), remedy);
    }
    Some(label.to_owned())
}

fn routes(keys: &Keys<'_>, address: Option<IpAddr>, report: &mut Diagnostics) -> Vec<IpRoute> {
    let Some(value) = keys.get("routes") else { return Vec::new() };
    match value.get_ref() {
        DeValue::Array(all) if all.len() <= ROUTES_MAX => {
            all.iter().filter_map(|one| route(one, address, report)).collect()
        }
        _ => {
            let what = format!("'routes' must be a list of at most {ROUTES_MAX} tables");
            report.add(value.span(), what, format!("write {ROUTES}"));
            Vec::new()
        }
    }
}

fn route<'t>(value: &'t At<DeValue<'t>>, source: Option<IpAddr>, report: &mut Diagnostics) -> Option<IpRoute> {
    let DeValue::Table(table) = value.get_ref() else {
        report.add(value.span(), "a route must be a table", format!("write {ROUTES}"));
        return None;
    };
    let keys = Keys::new(table, value.span(), "a route");
    keys.check(&["to", "via"], |_| None, report);
    let mut read = |key: &str, is_required: bool| {
        let given = if is_required { keys.need_text(key, ROUTES, report) } else { keys.text(key, ROUTES, report) }?;
        let text = given.get_ref().trim();
        let network = match text.parse::<IpNet>() {
            Ok(network) if key == "to" => Some(network),
            _ => text.parse::<IpAddr>().ok().map(IpNet::from),
        };
        let what = match network {
            None => format!("{} is not a valid value for '{key}'", quoted(text)),
            Some(network) if source.is_some_and(|source| source.is_ipv4() != network.addr().is_ipv4()) => {
                format!("{text} and the floating address belong to different address families")
            }
            Some(network) if key == "via" && source == Some(network.addr()) => {
                format!("{text} is the floating address itself, not a gateway")
            }
            Some(network) => return Some(network),
        };
        report.add(given.span(), what, format!("write for example {ROUTES}"));
        None
    };
    let to = read("to", true);
    let via = read("via", false);
    Some(IpRoute { to: to?.trunc(), via: via.map(|via| via.addr()) })
}

#[cfg(test)]
mod tests {
    use crate::package::text::to_toml;
    use crate::package::{On, Package, parse};

    const HEAD: &str = "name = \"p\"\nnodes = [\"n1\"]\n[[resource]]\nkind = \"ip\"\n";

    #[test]
    fn options_survive_storage_and_the_route_starts_after_the_service() {
        let text = format!(
            "{HEAD}address = \"10.0.0.7/24\"\nannounce = \" Route\"\nlabel = \"eth0:1\"\n\
             routes = [{{ to = \"10.20.1.2/16\", via = \"10.0.0.1\" }}, {{ to = \"10.30.0.1\" }}]\n\
             [[resource]]\nkind = \"cloud_ip\"\ncommand = [\"/x\"]\n[[resource]]\nkind = \"health_port\"\nport = 80\n\
             [[resource]]\nkind = \"program\"\ncommand = [\"/x\"]\n"
        );
        let package = parse("p", &text).unwrap();
        assert!(to_toml(&package).contains("10.20.0.0/16"));
        assert_eq!(parse("p", &to_toml(&package)).unwrap(), package);
        assert_eq!(serde_json::from_value::<Package>(serde_json::to_value(&package).unwrap()).unwrap(), package);
        let order: Vec<String> = package.part(On::Owner).resources.iter().map(|one| one.name.to_string()).collect();
        assert_eq!(order, ["ip", "program", "health_port", "ip.route", "cloud_ip"]);
    }

    #[test]
    fn all_problems_are_reported_at_once() {
        let text = format!(
            "{HEAD}address = \"fd00::7/128\"\nannounce = \"bgp\"\nlabel = \"a\"\n\
             routes = [{{ to = \"10.0.0.0/8\", via = \"router\" }}, {{ dev = \"eth0\" }}, 7]\n\
             [[resource]]\nkind = \"health_port\"\nport = 80\n[[resource]]\nkind = \"health_port\"\nport = 80\n\
             [[resource]]\nkind = \"health_port\"\nport = 0\n"
        );
        let said = parse("p", &text).unwrap_err().to_string();
        let expected = [
            "'device'",
            "'announce' cannot",
            "no labels",
            "address families",
            "for 'via'",
            "'dev'",
            "a table",
            "twice",
            "65535",
        ];
        for part in expected.iter() {
            assert!(said.contains(part), "{part}: {said}");
        }
    }
}
