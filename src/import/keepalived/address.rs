//! A line of `virtual_ipaddress`.

use std::net::IpAddr;

use super::syntax::Directive;
use crate::import::draft::{ImportOutcome, Imported};

/// An address as keepalived sets it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Virtual {
    /// None where this is no address. It goes into the package file as it stands, which is refused until it is corrected.
    ip: Option<IpAddr>,
    /// As a package file has it.
    pub text: String,
    /// Its interface, its own or its instance's.
    pub device: Option<String>,
}

impl Virtual {
    /// Reads `10.0.0.100/24 dev eth0 label eth0:1` of an instance with that interface.
    pub fn read(words: &[String], interface: Option<&str>) -> Self {
        let given = words.first().map_or("", String::as_str);
        let (ip, prefix) = given.split_once('/').map_or((given, None), |(ip, prefix)| (ip, Some(prefix)));
        let ip: Option<IpAddr> = ip.parse().ok();
        let text = match (ip, prefix) {
            // Where none is given, keepalived takes the longest there is.
            (Some(ip), None) => format!("{ip}/{}", if ip.is_ipv4() { 32 } else { 128 }),
            _ => given.to_owned(),
        };
        let own = words.iter().position(|word| word == "dev").and_then(|at| words.get(at + 1)).map(String::as_str);
        Self { ip, text, device: own.or(interface).map(str::to_owned) }
    }

    /// Whether two machines mean the same, whatever prefix each gives it.
    pub fn is_same(&self, other: &Self) -> bool {
        self.text == other.text || (self.ip.is_some() && self.ip == other.ip)
    }
}

/// Tells what an instance's addresses have beside prefix and interface, in one note.
pub fn tell_options(file: &str, addresses: &[&Directive], imported: &mut Imported) {
    let mut told: Vec<String> = Vec::new();
    let mut first = None;
    for line in addresses {
        let mut words = line.words.iter().skip(1).map(String::as_str);
        let mut options: Vec<&str> = Vec::new();
        while let Some(word) = words.next() {
            match word {
                // An address is announced, and looked after, without them.
                "dev" | "brd" | "broadcast" | "track_group" => drop(words.next()),
                "nodad" | "-nodad" | "no_track" => {}
                _ => options.push(word),
            }
        }
        if !options.is_empty() {
            first.get_or_insert(line.line);
            told.push(format!("{} {}", line.keyword(), options.join(" ")));
        }
    }
    if let Some(line) = first {
        let why = "pkgctl sets only the prefix and interface of an address, and no label: change anything that looks for \
             `eth0:1` to look for the address";
        imported.note((file, line), ImportOutcome::LeftOut, &told.join(", "), why);
    }
}
