//! A line of `virtual_ipaddress` or `virtual_routes`.

use std::net::IpAddr;

use super::syntax::Directive;
use crate::import::draft::{Conversion, ImportOutcome};
use crate::import::route::Route;

/// A keepalived virtual address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Virtual {
    /// None if the address is invalid. The text is then copied unchanged, so the package file is rejected until it is
    /// corrected.
    pub ip: Option<IpAddr>,
    /// The address in package file syntax.
    pub text: String,
    /// The interface from `dev`, or else the instance's interface.
    pub device: Option<String>,
    pub label: Option<String>,
}

impl Virtual {
    /// Parses a line such as `10.0.0.100/24 dev eth0 label eth0:1`. `interface` is the instance's interface.
    pub fn read(file: &str, line: &Directive, interface: Option<&str>, imported: &mut Conversion) -> Self {
        let given = line.consume(usize::MAX).keyword();
        let (ip, prefix) = given.split_once('/').map_or((given, None), |(ip, prefix)| (ip, Some(prefix)));
        let ip: Option<IpAddr> = ip.parse().ok();
        let text = match (ip, prefix) {
            // keepalived defaults to a host prefix.
            (Some(ip), None) => format!("{ip}/{}", if ip.is_ipv4() { 32 } else { 128 }),
            _ => given.to_owned(),
        };
        let mut address = Self { ip, text, device: interface.map(str::to_owned), label: None };
        let mut words = line.words.iter().skip(1);
        let mut others = Vec::new();
        while let Some(word) = words.next() {
            match word.as_str() {
                "dev" => address.device = words.next().cloned(),
                "label" => address.label = words.next().cloned(),
                other => others.push(other),
            }
        }
        if !others.is_empty() {
            let why = "pkgctl sets only the prefix, interface and label of an address";
            imported.note((file, line.line), ImportOutcome::LeftOut, &format!("{given} {}", others.join(" ")), why);
        }
        address
    }

    /// Compares two addresses, ignoring their prefix lengths.
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        self.text == other.text || (self.ip.is_some() && self.ip == other.ip)
    }
}

/// Reads `[src ADDRESS] [to] NETWORK [via GATEWAY] [dev INTERFACE]`. None if the line has anything else.
pub fn route(line: &Directive) -> Option<Route> {
    let [mut to, mut via, mut source, mut device] = [None; 4];
    let mut words = line.consume(usize::MAX).words.iter().map(String::as_str);
    while let Some(word) = words.next() {
        let (field, value) = match word {
            "to" => (&mut to, words.next()?),
            "via" | "gw" => (&mut via, words.next()?),
            "src" => (&mut source, words.next()?),
            "dev" => (&mut device, words.next()?),
            network => (&mut to, network),
        };
        if field.replace(value).is_some() {
            return None;
        }
    }
    Route::new(to?, via, source, device)
}
