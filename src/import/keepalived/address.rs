//! A line of `virtual_ipaddress` or `virtual_routes`.

use std::net::IpAddr;

use super::syntax::Directive;
use crate::import::draft::{ImportOutcome, Imported};
use crate::import::route::Route;

/// An address as keepalived sets it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Virtual {
    /// None where this is no address. It goes into the package file as it stands, which is refused until it is corrected.
    ip: Option<IpAddr>,
    /// As a package file has it.
    pub text: String,
    /// Its interface, its own or its instance's.
    pub device: Option<String>,
    pub label: Option<String>,
}

impl Virtual {
    /// Reads `10.0.0.100/24 dev eth0 label eth0:1` of an instance with that interface.
    pub fn read(file: &str, line: &Directive, interface: Option<&str>, imported: &mut Imported) -> Self {
        let given = line.consume(usize::MAX).keyword();
        let (ip, prefix) = given.split_once('/').map_or((given, None), |(ip, prefix)| (ip, Some(prefix)));
        let ip: Option<IpAddr> = ip.parse().ok();
        let text = match (ip, prefix) {
            // Where none is given, keepalived takes the longest there is.
            (Some(ip), None) => format!("{ip}/{}", if ip.is_ipv4() { 32 } else { 128 }),
            _ => given.to_owned(),
        };
        let mut address = Self { ip, text, device: interface.map(str::to_owned), label: None };
        let (mut words, mut others) = (line.words.iter().skip(1), Vec::new());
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

    /// Whether two machines mean the same, whatever prefix each gives it.
    pub fn is_same(&self, other: &Self) -> bool {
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
