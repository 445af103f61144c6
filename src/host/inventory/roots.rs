//! Decides which files and directories of a package are compared.

use std::collections::BTreeSet;
use std::path::PathBuf;

use crate::host::units::bond::DROP_IN;
use crate::host::units::files;
use crate::host::units::programs::Programs;
use crate::package::kind::{Hold, Verb, Verbs};
use crate::package::{Package, Prerequisite, needs};

/// Where `systemctl set-property` stores lasting settings.
const CONTROL_DIR: &str = "/etc/systemd/system.control";
/// Where systemd looks for units, in order of precedence.
const UNIT_DIRS: [&str; 5] = [
    "/etc/systemd/system",
    "/run/systemd/system",
    "/usr/local/lib/systemd/system",
    "/usr/lib/systemd/system",
    "/lib/systemd/system",
];
/// Programs whose first operand is the service's own code, without version numbers.
const INTERPRETERS: [&str; 10] = ["bash", "dash", "java", "node", "nodejs", "perl", "php", "python", "ruby", "sh"];

/// Something to read, and the mount points to stay out of.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Root {
    pub source: Source,
    pub mounts: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Source {
    /// One file. A directory is not entered.
    File(String),
    /// A program that systemd searches for.
    Command(String),
    /// A unit's file and drop-ins, as a whole.
    Unit(String),
    /// An entry of `compare_files`.
    Listed(String),
}

/// The package's programs, scripts, OCF agents, units and CA certificates, and the files below `/etc` that its arguments or
/// parameters name.
pub(crate) fn named_by(package: &Package) -> BTreeSet<Source> {
    let mut sources = BTreeSet::new();
    for prerequisite in needs(package).iter().filter_map(|need| need.prerequisite().cloned()) {
        match prerequisite {
            Prerequisite::Executable(path) | Prerequisite::Script(path) | Prerequisite::Certificates(path) => {
                sources.insert(Source::File(path));
            }
            Prerequisite::Agent { agent, .. } => {
                sources.extend(agent.command(Verb::Start).into_iter().take(1).map(Source::File))
            }
            Prerequisite::Unit(unit) => sources.extend([Source::Unit(unit)]),
            Prerequisite::Interface(_)
            | Prerequisite::FreeAddress(_)
            | Prerequisite::FreeLinkLocal(..)
            | Prerequisite::User(_)
            | Prerequisite::Directory(_) => {}
            Prerequisite::Device(_)
            | Prerequisite::Unmounted(_)
            | Prerequisite::VolumeGroup(_)
            | Prerequisite::FreePort(_)
            | Prerequisite::Tun => {}
            Prerequisite::Image(_) | Prerequisite::Path(_) => {}
            // Each node may have its own credentials.
            Prerequisite::Secret(_) => {}
        }
    }
    let values = package.resources.iter().flat_map(|one| one.passed_on());
    let values = values.map(|value| value.split_once('=').map_or(value, |(_, value)| value));
    sources.extend(values.filter(|value| value.starts_with("/etc/")).map(|path| Source::File(path.to_owned())));
    for resource in &package.resources {
        if let Hold::Program(program) = resource.hold() {
            sources.extend(script_of(&program.command).map(|path| Source::File(path.clone())));
        }
    }
    sources
}

pub(super) fn listed_by(package: &Package) -> Vec<Source> {
    let paths = package.resources.iter().flat_map(|resource| &resource.options.compare_files);
    paths.map(|path| Source::Listed(path.clone())).collect()
}

pub(super) fn units_of(package: &Package) -> Vec<String> {
    let unit = |source| if let Source::Unit(unit) = source { Some(unit) } else { None };
    named_by(package).into_iter().filter_map(unit).collect()
}

/// A unit's service, its programs, and the scripts that they interpret.
pub(super) fn run_by(programs: &Programs) -> Vec<Source> {
    let mut sources = vec![Source::Unit(programs.service.clone())];
    for path in programs.commands.iter().flat_map(|command| command.first().into_iter().chain(script_of(command))) {
        // What the unit generates when it starts exists only on the owner.
        if path.starts_with("/run/") || path.starts_with("/var/run/") {
            continue;
        }
        sources.push(if path.starts_with('/') { Source::File(path.clone()) } else { Source::Command(path.clone()) });
    }
    sources
}

/// The script in `python3 -u /opt/app.py`, or the archive in `java -jar /opt/app.jar`. Other arguments may name logs or databases.
pub(super) fn script_of(command: &[String]) -> Option<&String> {
    let is_env = |word: &&String| *word == "env" || word.ends_with("/env") || word.contains('=');
    let mut words = command.iter().skip_while(is_env);
    let name = words.next()?.rsplit('/').next()?.trim_end_matches(|c: char| c.is_ascii_digit() || c == '.');
    if !INTERPRETERS.contains(&name) {
        return None;
    }
    let operand = words.find(|word| !word.starts_with('-'))?;
    let is_path = operand.starts_with('/') && !operand.contains([' ', '$', ';', ':', '*']);
    is_path.then_some(operand)
}

/// A unit's file and its drop-ins, except the one that pkgctl writes.
pub(in crate::host) fn unit_files(unit: &str) -> Vec<PathBuf> {
    let search_path: Vec<PathBuf> = [CONTROL_DIR].iter().chain(&UNIT_DIRS).map(PathBuf::from).collect();
    let mut all = files::on_disk(unit, &search_path);
    all.retain(|path| !path.ends_with(DROP_IN));
    all
}
