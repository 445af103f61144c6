//! The files of pkg-templates/, embedded for `pkgctl new --template`.

use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;
use regex_lite::{NoExpand, Regex};
use toml::Value;

use super::New;
use crate::cli::exit::Failed;
use crate::package::{PackageName, parse};

macro_rules! templates {
    ($($name:literal),+ $(,)?) => {
        &[$(($name, include_str!(concat!("../../../../pkg-templates/", $name, ".toml")))),+]
    };
}

/// Names and texts.
pub(super) const TEMPLATES: &[(&str, &str)] = templates![
    "aws",
    "bgp",
    "container",
    "drbd",
    "gateway",
    "haproxy",
    "health-port",
    "hetzner",
    "mariadb",
    "nfs-client",
    "nfs-server",
    "nginx",
    "nginx-ocf",
    "postgresql",
    "postgresql-lvm",
    "postgresql-replicated",
    "redis",
    "script",
    "storage",
    "template",
];

/// A template with the given name, nodes, addresses and interface. It is edited as text to keep its comments.
pub(super) fn fill(template: &str, name: &PackageName, nodes: &[String], verb: &New) -> Result<String, Failed> {
    let (_, original) = TEMPLATES.iter().find(|(known, _)| *known == template).expect("clap checks the name");
    let package = parse(template, original).map_err(|problems| Failed::outcome(problems.to_string()))?;
    let mut examples: Vec<_> = package.resources.iter().filter_map(|resource| resource.hold().address()).collect();
    let mut text = (*original).to_owned();
    for address in &verb.ip {
        let Some(at) = examples.iter().position(|example| example.address.is_ipv4() == address.addr().is_ipv4()) else {
            return Err(Failed::usage(format!(
                "template '{template}' has no address that {address} could replace; omit that --ip and add the address \
                 to the file; nothing was written"
            )));
        };
        let example = examples.remove(at);
        text = text.replace(&format!("{}/{}", example.address, example.prefix), &address.to_string());
        // Health checks and commands repeat the address.
        let bare = regex(&format!(r"\b{}\b", regex_lite::escape(&example.address.to_string())));
        text = bare.replace_all(&text, NoExpand(&address.addr().to_string())).into_owned();
    }
    if let Some(given) = verb.ip.first() {
        for example in examples {
            text = without_address(&text, example.address, given.addr());
        }
        // These name the example's gateway, which the given network lacks.
        text = regex(r"(?m)^(ping|routes) = ").replace_all(&text, "#= $0").into_owned();
    }
    if let Some(device) = &verb.device {
        let line = format!("device = {}", Value::from(device.as_str()));
        text = regex(r#"(?m)^device = "eth0".*\n"#).replace_all(&text, "").into_owned();
        let addresses = regex(r"(?m)^address = .*\n");
        text = addresses.replace_all(&text, |found: &regex_lite::Captures<'_>| format!("{}{line}\n", &found[0])).into();
    } else if !verb.ip.is_empty() {
        // Each node then uses its interface on the address's subnet, which a host address does not have.
        let on_subnet = regex(r#"(?m)^(address = "([^"]*)".*\n)device = "eth0".*\n"#);
        let without_device = |found: &regex_lite::Captures<'_>| {
            let is_host = found[2].parse::<IpNet>().is_ok_and(|net| net.prefix_len() == net.max_prefix_len());
            if is_host { found[0].to_owned() } else { found[1].to_owned() }
        };
        text = on_subnet.replace_all(&text, without_device).into_owned();
    }
    let text = regex(r#"(?m)^name = "[^"]*""#).replace(&text, format!("name = \"{name}\""));
    let nodes = format!("nodes = {}", Value::from(nodes.to_vec()));
    let text = regex(r"(?m)^nodes = \[[^\]]*\]").replace(&text, NoExpand(&nodes));
    let commands = regex(&format!(r"(pkgctl (?:replica )?[a-z]+ )(?:{template}|NAME)\b"));
    Ok(commands.replace_all(&text, format!("${{1}}{name}")).into_owned())
}

/// Removes the resource of an example address, and directs its health checks to `kept`.
fn without_address(text: &str, example: IpAddr, kept: IpAddr) -> String {
    let setting = format!("\naddress = \"{example}/");
    let paragraphs: Vec<&str> = text.split_inclusive("\n\n").filter(|lines| !lines.contains(&setting)).collect();
    let host = |address| SocketAddr::new(address, 0).to_string().trim_end_matches('0').to_owned();
    paragraphs.concat().replace(&host(example), &host(kept))
}

fn regex(pattern: &str) -> Regex {
    Regex::new(pattern).expect("the patterns are constant or escaped")
}
