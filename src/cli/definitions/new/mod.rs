//! `pkgctl new`: writes a package file from options or a template. The cluster is only asked for its nodes.

mod templates;

use std::convert::Infallible;
use std::fmt::Write;
use std::io::ErrorKind;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use clap::builder::PossibleValuesParser;
use clap::{ArgGroup, Parser};
use ipnet::IpNet;
use nix::unistd::{AccessFlags, access};
use serde_json::json;
use toml::Value;

use self::templates::TEMPLATES;
use crate::api::route::Route;
use crate::api::types::Status;
use crate::cli::exit::Failed;
use crate::cli::grammar::GlobalOptions;
use crate::cli::print::Out;
use crate::cli::{changed, new_file};
use crate::package::kind::Replicated;
use crate::package::parse::ALL_NODES;
use crate::package::{Package, PackageName, parse};

pub(in crate::cli) const EXAMPLES: &str = "\
Examples:
  pkgctl new web --ip 10.0.0.100/24 --unit nginx
  pkgctl new app --ip 10.0.0.101/24 -- /usr/bin/python3 -m http.server
  pkgctl new db --template postgresql-lvm --nodes n1,n2";

/// Write a package file for an address, a service or a template
///
/// The file lists the cluster's nodes, except witnesses. If no cluster is reachable, it has nodes = ["*"], which means
/// every node. An existing file is never overwritten, and the cluster is not changed.
#[derive(Debug, Parser)]
#[command(name = "new", after_help = EXAMPLES)]
#[command(group(ArgGroup::new("content").required(true).multiple(true).args(["ip", "unit", "template", "command"])))]
pub struct New {
    /// The name of the package
    package: PackageName,
    /// A floating address; may be repeated. With --template, the given addresses replace all example addresses
    #[arg(long, value_name = "ADDRESS/PREFIX", value_parser = address)]
    ip: Vec<IpNet>,
    /// The network interface for the addresses [default: each node's interface on that subnet]
    #[arg(long, value_name = "INTERFACE", requires = "ip")]
    device: Option<String>,
    /// A systemd service; may be repeated
    #[arg(long, value_parser = unit)]
    unit: Vec<String>,
    /// Start from this template
    #[arg(long, value_name = "NAME", conflicts_with_all = ["unit", "command"])]
    #[arg(value_parser = PossibleValuesParser::new(TEMPLATES.iter().map(|(name, _)| *name)))]
    template: Option<String>,
    /// The nodes that may run the package, in order of preference [default: the cluster's nodes]
    #[arg(long, value_delimiter = ',', value_name = "NODE,…")]
    nodes: Vec<String>,
    /// The file to write [default: ./PACKAGE.toml]
    #[arg(short, long)]
    file: Option<PathBuf>,
    /// A program that runs in the foreground, and its arguments
    #[arg(last = true)]
    command: Vec<String>,
}

fn address(given: &str) -> Result<IpNet, String> {
    given.parse().map_err(|_| match given.parse::<IpAddr>() {
        Ok(ip) => format!("add the prefix length of the network, as in {ip}/{}", if ip.is_ipv4() { 24 } else { 64 }),
        Err(_) => "write an IP address with a prefix length, as in 10.0.0.100/24".to_owned(),
    })
}

/// Removes the class that Pacemaker writes before a unit.
fn unit(given: &str) -> Result<String, Infallible> {
    Ok(given.trim().trim_start_matches("systemd:").to_owned())
}

/// Writes the file and prints the next commands. `options` select the cluster.
pub(in crate::cli) async fn new(options: &GlobalOptions, out: &Out, verb: &New) -> Result<(), Failed> {
    changed::note(false);
    let stem = verb.package.as_str().strip_suffix(".toml").and_then(|stem| stem.parse().ok());
    let name: PackageName = stem.unwrap_or_else(|| verb.package.clone());
    let mut warnings: Vec<String> = relative_paths(&verb.command).collect();
    let nodes = if verb.nodes.is_empty() {
        cluster_nodes(options, &name, &mut warnings).await?
    } else {
        verb.nodes.iter().map(|node| node.trim().to_owned()).collect()
    };
    let text = match &verb.template {
        Some(template) => templates::fill(template, &name, &nodes, verb)?,
        None => render(&name, &nodes, verb)?,
    };
    let package = validate(&text)?;
    let path = verb.file.clone().unwrap_or_else(|| format!("{name}.toml").into());
    write(&path, &text)?;
    changed::note(true);

    out.say(&format!("wrote {} with nodes {}", path.display(), nodes.join(", ")));
    for warning in &warnings {
        out.warn(warning);
    }
    let next = next_steps(&package, verb);
    let width = next.iter().map(|(command, _)| command.len()).max().unwrap_or(0);
    out.say(if verb.template.is_some() { "Edit it as its comments describe, then:" } else { "Next:" });
    for (command, purpose) in &next {
        out.say(&format!("  {command:width$}  # {purpose}"));
    }
    let next: Vec<&String> = next.iter().map(|(command, _)| command).collect();
    let file = path.display().to_string();
    out.value(&json!({ "package": name, "file": file, "nodes": nodes, "warnings": warnings, "next": next }));
    Ok(())
}

/// Warnings about arguments that name a file in the current directory, where the program will not run.
fn relative_paths(command: &[String]) -> impl Iterator<Item = String> {
    let is_local = |word: &&String| Path::new(word).is_relative() && Path::new(word).exists();
    command.iter().skip(1).filter(is_local).map(|word| {
        format!("the program runs in /, so it will not find '{word}'; use an absolute path, or set 'working_directory'")
    })
}

/// The members that can own packages, or `*` if they are unknown.
async fn cluster_nodes(
    options: &GlobalOptions,
    name: &PackageName,
    warnings: &mut Vec<String>,
) -> Result<Vec<String>, Failed> {
    let cause = match options.api_client()?.get::<Status>(Route::Status).await {
        Ok(Status { cluster: Some(cluster), packages, .. }) => {
            if packages.iter().any(|package| package.name == *name) {
                warnings.push(format!("the cluster already has a package '{name}'; see `pkgctl show {name}`"));
            }
            let owners = cluster.nodes.iter().filter(|node| !node.witness && !node.leaving);
            return Ok(owners.map(|node| node.name.to_string()).collect());
        }
        Ok(_) => "this node is not in a cluster".to_owned(),
        Err(failed) => failed.message,
    };
    warnings.push(format!(
        "the file has nodes = [\"*\"], which means every node, because the cluster's nodes are unknown: {cause}"
    ));
    Ok(vec![ALL_NODES.to_owned()])
}

fn render(name: &PackageName, nodes: &[String], verb: &New) -> Result<String, Failed> {
    let mut text = "# Lines that begin with \"#=\" are optional settings; remove \"#= \" to enable one.\n\n".to_owned();
    let mut add = |setting: &str, comment: &str| {
        // Writing into a String does not fail.
        let _ = match comment {
            "" => writeln!(text, "{setting}"),
            _ => writeln!(text, "{setting:39} # {comment}"),
        };
    };
    let check = "#= check = { tcp = \"127.0.0.1:80\" }";
    add(&format!("name = \"{name}\""), "");
    add(&format!("nodes = {}", Value::from(nodes.to_vec())), "eligible nodes, in order of preference");
    add("\n# Resources start in this order and stop in reverse.", "");
    for address in &verb.ip {
        add("\n[[resource]]\nkind = \"ip\"", "");
        add(&format!("address = \"{address}\""), "floating address; moves with the package");
        match &verb.device {
            Some(device) => add(&format!("device = {}", Value::from(device.as_str())), "must exist on every node"),
            None if address.prefix_len() == address.max_prefix_len() => {
                return Err(Failed::usage(format!(
                    "{address} has no subnet by which to find its interface; add --device, or use the prefix length of \
                     the network; nothing was written"
                )));
            }
            None => add("#= device = \"eth0\"", "default: each node's interface on that subnet"),
        }
    }
    for unit in &verb.unit {
        add("\n[[resource]]\nkind = \"systemd\"", "");
        add(&format!("unit = {}", Value::from(unit.as_str())), "install it on every node, but do not enable it");
        add(check, "health check: tcp, http or command");
    }
    if let [program, arguments @ ..] = &verb.command[..] {
        let command = [&[absolute(program)?], arguments].concat();
        add("\n[[resource]]\nkind = \"program\"", "");
        add(&format!("command = {}", Value::from(command)), "must stay in the foreground; no shell is used");
        add("#= user = \"www-data\"", "default: root");
        add(check, "health check: tcp, http or command");
    }
    Ok(text)
}

/// Resolves a program as the shell would, because package files have no search path.
fn absolute(program: &str) -> Result<String, Failed> {
    let is_program = |path: &PathBuf| path.is_file() && access(path, AccessFlags::X_OK).is_ok();
    let refused = |problem: String| Failed::usage(format!("{problem}; nothing was written"));
    if program.contains(char::is_whitespace) && !Path::new(program).exists() {
        return Err(refused(format!(
            "cannot find the program '{program}'; pass its arguments as separate words, or use `-- /bin/sh -c SCRIPT`"
        )));
    }
    let found = if program.contains('/') {
        // It may be installed only on the nodes.
        std::path::absolute(program).ok()
    } else {
        let search = std::env::var_os("PATH").unwrap_or_default();
        let directories = std::env::split_paths(&search).chain(["/usr/sbin".into(), "/sbin".into()]);
        directories
            .filter(|directory| directory.is_absolute())
            .map(|directory| directory.join(program))
            .find(is_program)
    };
    let found = found.and_then(|path| path.into_os_string().into_string().ok());
    found.ok_or_else(|| refused(format!("cannot find '{program}' in PATH; specify its absolute path on the nodes")))
}

/// Line numbers are omitted, because the file does not exist.
fn validate(text: &str) -> Result<Package, Failed> {
    let package = parse("", text).map_err(|found| {
        let lines: Vec<String> = found.problems.iter().map(|one| format!("{}; {}", one.what, one.remedy)).collect();
        Failed::usage(format!("{}; nothing was written", lines.join("\n")))
    })?;
    if matches!(package.replicated(), Some((_, Replicated::Drbd(_)))) && package.nodes.len() != 2 {
        let message = "DRBD replicates between exactly two nodes; name them with --nodes; nothing was written";
        return Err(Failed::usage(message.to_owned()));
    }
    Ok(package)
}

fn write(path: &Path, text: &str) -> Result<(), Failed> {
    if path == Path::new("-") {
        return Err(Failed::usage("cannot write to standard output; specify a file with -f".to_owned()));
    }
    let shown = path.display();
    // Passwords are often added later.
    new_file::write(path, text, new_file::PRIVATE).map_err(|error| match error.kind() {
        ErrorKind::AlreadyExists => Failed::usage(format!(
            "{shown} already exists; edit it, remove it, or specify another file with -f; nothing was written"
        )),
        _ => Failed::outcome(format!("cannot write {shown}: {error}; specify another file with -f")),
    })
}

/// Commands and their purposes.
fn next_steps(package: &Package, verb: &New) -> Vec<(String, &'static str)> {
    let name = &package.name;
    let target = match &verb.file {
        Some(file) => format!("-f '{}'", file.display().to_string().replace('\'', "'\\''")),
        None => format!("./{name}.toml"),
    };
    let services = package.resources.iter().filter(|resource| resource.kind.container().is_none());
    let units = services.filter_map(|resource| resource.hold().unit());
    let mut steps: Vec<_> =
        units.map(|unit| (format!("systemctl disable --now {unit}"), "on every node; pkgctl starts it")).collect();
    steps.push((format!("pkgctl check {target}"), "check that every node can run it"));
    steps.push((format!("pkgctl init {target}"), "store it in the cluster"));
    steps.push(super::init::first_start(package));
    steps
}

#[cfg(test)]
mod tests {
    use super::*;

    fn verb(line: &str) -> New {
        New::try_parse_from(format!("new web {line}").split(' ')).unwrap()
    }

    fn nodes() -> Vec<String> {
        vec!["a".to_owned(), "b".to_owned()]
    }

    #[test]
    fn the_file_is_valid_with_and_without_its_optional_settings() {
        for line in ["--ip 10.0.0.9/24 --unit nginx", "--ip fd00::9/128 --device e0", "-- sh -c \"a'\\\n#$1"] {
            let verb = verb(line);
            let text = render(&verb.package, &nodes(), &verb).unwrap();
            for text in [text.replace("\n#= ", "\n"), text] {
                let package = validate(&text).unwrap();
                assert_eq!(package.resources.len(), verb.ip.len() + verb.unit.len() + verb.command.len().min(1));
                if let crate::package::kind::Hold::Program(program) = package.resources[0].hold() {
                    assert!(program.command[0].ends_with("/sh") && program.command[1..] == verb.command[1..]);
                }
            }
        }
    }

    #[test]
    fn pacemakers_class_is_removed_and_a_dash_is_not_a_file_name() {
        assert_eq!(verb("--unit systemd:nginx --unit a:b").unit, ["nginx", "a:b"]);
        assert!(write(Path::new("-"), "").unwrap_err().message.contains("standard output"));
    }

    #[test]
    fn an_argument_in_the_current_directory_causes_a_warning() {
        let warnings: Vec<String> = relative_paths(&verb("-- cat -n / Cargo.toml").command).collect();
        assert!(warnings.len() == 1 && warnings[0].contains("'Cargo.toml'"), "{warnings:?}");
    }

    #[test]
    fn a_template_with_a_new_address_assumes_no_interface_unless_the_address_has_no_subnet() {
        for (ip, device) in [("192.0.2.9/26", ""), ("192.0.2.9/32", "eth0")] {
            for template in ["nginx", "haproxy", "postgresql-replicated", "template", "aws"] {
                let verb = verb(&format!("--template {template} --ip {ip}"));
                let package = validate(&templates::fill(template, &verb.package, &nodes(), &verb).unwrap()).unwrap();
                let address = package.resources.iter().find_map(|resource| resource.hold().address()).unwrap();
                assert_eq!(address.device, device, "{template}");
            }
        }
    }

    #[test]
    fn a_template_keeps_only_the_given_addresses() {
        for (template, given, expected) in [
            ("nginx", &["192.0.2.9/24"][..], "\"192.0.2.9:80\""),
            ("nginx", &["2001:db8::9/64"], "\"[2001:db8::9]:80\""),
            ("nginx", &["192.0.2.9/24", "2001:db8::9/64"], "\"192.0.2.9:80\""),
            ("bgp", &["192.0.2.9/32"], "bird.conf"),
            ("bgp", &["2001:db8::9/128"], "bird.conf"),
            ("gateway", &["192.0.2.9/24"], "\n#= ping = "),
        ] {
            let verb = verb(&format!("--template {template} --ip {}", given.join(" --ip ")));
            let text = templates::fill(template, &verb.package, &nodes(), &verb).unwrap();
            let package = validate(&text).unwrap();
            let addresses = package.resources.iter().filter_map(|resource| resource.hold().address());
            assert_eq!(addresses.map(|ip| format!("{}/{}", ip.address, ip.prefix)).collect::<Vec<_>>(), given);
            let mut settings = text.lines().filter(|line| !line.starts_with('#'));
            assert!(!settings.any(|line| line.contains("\"10.") || line.contains("fd00")), "{text}");
            assert!(text.contains(expected), "{text}");
        }
    }

    #[test]
    fn every_template_is_embedded_and_takes_the_name_nodes_and_address() {
        let files = std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/pkg-templates")).unwrap();
        for file in files.map(|entry| entry.unwrap().path()) {
            let template = file.file_stem().unwrap().to_str().unwrap();
            let (_, original) = TEMPLATES.iter().find(|(name, _)| *name == template).expect(template);
            let example = crate::package::addresses(&parse(template, original).unwrap()).next().map(|(_, ip)| ip);
            let verb = verb(&format!("--template {template} --ip 192.0.2.9/26 --device bond0"));
            let filled = templates::fill(template, &verb.package, &nodes(), &verb);
            let Some(example) = example else {
                assert!(filled.unwrap_err().message.contains("has no address"));
                continue;
            };
            let text = filled.unwrap();
            let package = validate(&text).unwrap();
            assert_eq!((package.name.as_str(), package.nodes[1].as_str()), ("web", "b"), "{text}");
            let ip = package.resources.iter().find_map(|resource| resource.hold().address()).unwrap();
            assert_eq!((ip.address.to_string().as_str(), ip.prefix, ip.device.as_str()), ("192.0.2.9", 26, "bond0"));
            assert!(
                !text.contains(&example.to_string()) && !text.contains(&format!("pkgctl init {template}")),
                "{text}"
            );
        }
    }
}
