//! Imports modular and legacy Serviceguard package files, as written by `cmgetconf -p`.

mod placement;
mod timeouts;

use std::collections::BTreeSet;

use super::command::{lists_processes, words};
use super::draft::{Conversion, Draft, DraftSpec, ImportOutcome, Part};
use super::pacemaker::mount;
use super::{ITEMS_MAX, ImportOptions, Source, Unread, limit};
use crate::package::Millis;
use crate::package::kind::program::{RESTART_WINDOW_MAX, RESTARTS_MAX};
use crate::package::parse::ALL_NODES;
use crate::package::secret::is_secret_name;

/// The maximum number of parameters in one package.
const LINES_MAX: usize = 5000;

/// Whether a word is the `package_name` keyword, which identifies a Serviceguard file.
pub(crate) fn names_package(word: &str) -> bool {
    word.eq_ignore_ascii_case("package_name")
}

/// A parameter. Names are case-insensitive and stored in lower case.
struct Line {
    number: usize,
    name: String,
    value: String,
}

impl Line {
    /// The text to show in a note, without the value if it is a secret.
    fn text(&self) -> String {
        if is_secret_name(&self.name) { self.name.clone() } else { format!("{} {}", self.name, self.value) }
    }
}

/// Parameters that need no translation, because pkgctl handles them automatically.
const IMPLICIT: &[&str] = &[
    "concurrent_vgchange_operations",
    "concurrent_fsck_operations",
    "concurrent_mount_and_umount_operations",
    "deactivation_retry_count",
    "enable_threaded_vgchange",
    "fs_mount_retry_count",
    "fs_umount_opt",
    "fs_umount_retry_count",
    "ip_subnet",
    "kill_processes_accessing_raw_devices",
    "local_lan_failover_allowed",
    "log_level",
    "module_name",
    "module_version",
    "monitored_subnet_access",
    "operation_sequence",
    "script_log_file",
    "subnet",
    "vgchange_cmd",
];

/// Parameters whose omission could cause an outage or lose data.
const NEEDED: [&str; 6] =
    ["dependency_condition", "fs_mount_opt", "generic_resource_name", "halt_script", "ip_subnet_node", "pv"];
const EXTERNAL_SCRIPT: &str = "pkgctl provides no SG_* variables or functions, and also calls the script with \
     `status`: make it exit with 0 for up and 3 for down";
const MONITOR: &str = "a program sees only its own processes, so a monitor of others would fail the package: if this \
     is one, move its test to the `status` of the script that starts them or to a `check` with `on_host = true`, \
     and remove the program";

pub fn import(sources: &[Source], options: &ImportOptions) -> Result<Conversion, Unread> {
    let mut imported = Conversion::default();
    for source in sources {
        let mut package: Vec<Line> = Vec::new();
        for line in lines(&source.text) {
            if names_package(&line.name) && !package.is_empty() {
                read(&source.name, &package, options, &mut imported);
                package.clear();
            }
            limit((&source.name, line.number), imported.packages.len() + 1, ITEMS_MAX, "packages")?;
            limit((&source.name, line.number), package.len() + 1, LINES_MAX, "parameters in one package")?;
            package.push(line);
        }
        read(&source.name, &package, options, &mut imported);
    }
    let nodes: BTreeSet<&String> = imported.packages.iter().flat_map(|package| &package.spec.nodes).collect();
    if let (2, Some(source)) = (nodes.len(), sources.first()) {
        imported.two_machines((&source.name, 1));
    }
    Ok(imported)
}

fn lines(text: &str) -> Vec<Line> {
    let mut lines = Vec::new();
    for (index, line) in text.lines().enumerate() {
        let line = line.trim();
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let (name, rest) = line.split_once(char::is_whitespace).unwrap_or((line, ""));
        let rest = rest.trim();
        let value = match rest.chars().next().filter(|quote| matches!(quote, '"' | '\'')) {
            Some(quote) => rest[1..].split(quote).next().unwrap_or_default(),
            None => rest.split(" #").next().unwrap_or_default().trim_end(),
        };
        lines.push(Line { number: index + 1, name: name.to_ascii_lowercase(), value: value.to_owned() });
    }
    lines
}

fn read(file: &str, lines: &[Line], options: &ImportOptions, imported: &mut Conversion) {
    let first = |name: &str| lines.iter().find(|line| line.name == name).map(|line| line.value.as_str());
    let mut spec =
        DraftSpec { description: first("package_description").unwrap_or_default().to_owned(), ..DraftSpec::default() };
    spec.nodes = nodes(lines, options);
    let is_addressed = |subnet: &str| lines.iter().any(|line| line.name == "ip_subnet" && line.value == subnet);
    let consumed = placement::read(file, lines, &mut spec, imported);
    let has_scripts =
        ["external_script", "external_pre_script"].into_iter().filter_map(first).any(|path| !path.is_empty());
    let mut subnet = "";
    // In Serviceguard's start order.
    let [mut first_scripts, mut groups, mut filesystems, mut addresses, mut scripts, mut services] =
        <[Records; 6]>::default();
    for line in lines.iter().filter(|line| !consumed.contains(&line.number)) {
        let at = (file, line.number);
        let value = line.value.as_str();
        let lower = value.to_ascii_lowercase();
        match (line.name.as_str(), lower.as_str()) {
            // cmgetconf also prints unset parameters.
            (_, "") => {}
            ("vg", _) => {
                groups.begin(line, Part::new("volume_group", value).with("group", mount::volume_group(value)));
            }
            ("fs_name", _) => {
                filesystems.begin(line, Part::new("filesystem", "filesystem").with("device", mount::device(value)))
            }
            ("fs_directory", _) => filesystems.set(line, "mount", mount::path(value)),
            ("fs_type", _) => filesystems.set(line, "type", value.trim_matches('"')),
            ("fs_server", _) => filesystems.set(line, "server", value),
            ("fs_mount_opt", _) if let Some(options) = mount_options(value) => {
                if !options.is_empty() {
                    filesystems.set(line, "options", options);
                }
            }
            ("fs_fsck_opt", _) => {
                imported.note(
                    at,
                    ImportOutcome::Differs,
                    &line.text(),
                    "pkgctl runs fsck with -p instead of these options",
                );
                filesystems.set(line, "fsck", true);
            }
            ("ip_subnet" | "subnet", _) => subnet = value,
            ("ip_address", _) => {
                addresses.begin(line, address(file, line, subnet, options, imported));
            }
            ("external_script" | "external_pre_script", _) => {
                spec.must_resolve(at, &line.text(), EXTERNAL_SCRIPT);
                spec.lacks.extend(variable(value));
                if line.name == "external_script" { &mut scripts } else { &mut first_scripts }
                    .begin(line, Part::new("script", "script").with("script", mount::path(value)));
            }
            ("run_script", _) => {
                spec.lacks.push(format!("control script {value}"));
                imported.note(at, ImportOutcome::ToFillIn, &format!("run_script {value}"), CONTROL_SCRIPT)
            }
            ("halt_script", _) if first("run_script") == Some(value) => {}
            ("service_name", _) => services.begin(line, Part::new("program", value)),
            ("service_cmd", _) => {
                spec.lacks.extend(variable(value));
                if has_scripts || is_monitor(value) {
                    spec.must_resolve(at, &line.text(), MONITOR);
                }
                services.set(line, "command", words(value));
            }
            ("service_restart", _) if let Some(count) = restarts(&lower) => {
                services.set(line, "restarts", i64::from(count))
            }
            ("service_halt_timeout", _) if let Some(time) = seconds(value) => services.set(line, "stop_timeout", time),
            // These apply to the whole package and are handled after the loop.
            ("run_script_timeout" | "halt_script_timeout", _)
                if matches!(lower.as_str(), "no_timeout" | "0") || seconds(value).is_some() => {}
            ("package_name" | "package_description" | "node_name", _) => {}
            ("monitored_subnet", _) if is_addressed(value) => imported.no_effect(at, &line.text()),
            _ => omit(file, line, &mut spec, imported),
        }
    }
    filesystems.parts.iter_mut().for_each(|(_, part)| complete_mount(part));
    services.parts.retain(|(line, part)| has_command(file, line, part, imported));
    services.parts.iter_mut().for_each(|(_, part)| complete_restart_limit(part));
    let all = [first_scripts, groups, filesystems, addresses, scripts, services];
    spec.resources = all.into_iter().flat_map(|records| records.finished(file, imported)).collect();
    timeouts::apply(file, lines, &mut spec, imported);
    imported.packages.push(Draft::new(first("package_name").unwrap_or_default(), spec));
}

/// Reports a parameter that is not translated.
fn omit(file: &str, line: &Line, spec: &mut DraftSpec, imported: &mut Conversion) {
    let at = (file, line.number);
    let name = line.name.as_str();
    match (name, line.value.to_ascii_lowercase().as_str()) {
        ("successor_halt_timeout", "no_timeout" | "0")
        | ("service_fail_fast_enabled" | "node_fail_fast_enabled" | "service_halt_on_maintenance", "no") => {
            imported.no_effect(at, &line.text())
        }
        _ if IMPLICIT.contains(&name) => imported.no_effect(at, &line.text()),
        _ if NEEDED.contains(&name) || name.starts_with("pev_") => spec.must_resolve(at, &line.text(), why(name)),
        _ => {
            // Disk groups, and the parameters of a toolkit such as ecmt/oracle/oracle/SID_NAME.
            let resource = name.rsplit_once('/').map(|(toolkit, _)| toolkit.to_owned());
            spec.lacks.extend(resource.or_else(|| matches!(name, "vxvm_dg" | "cvm_dg").then(|| line.text())));
            imported.note(at, ImportOutcome::LeftOut, &line.text(), why(name));
        }
    }
}

/// Whether a service's command appears to watch an application instead of running it.
fn is_monitor(command: &str) -> bool {
    let lower = command.to_ascii_lowercase();
    // Only a file's name and its application's directory indicate its purpose.
    let is_specific = |name: &&str| !matches!(*name, "bin" | "sbin" | "libexec" | "scripts");
    let names = lower.split_whitespace().flat_map(|path| path.rsplit('/').filter(is_specific).take(2));
    let mut words = names.flat_map(|name| name.split(|c: char| !c.is_ascii_alphabetic()));
    let suggests_monitor = |word: &str| match word {
        // The first two are Serviceguard's own disk monitors.
        "cmresserviced" | "cmvolmond" | "watch" | "check" => true,
        _ if word.ends_with("daemon") || word == "common" => false,
        _ => word.ends_with("mon") || word.ends_with("monitor"),
    };
    lists_processes(command) || words.any(suggests_monitor)
}

/// Serviceguard checks a filesystem before mounting it, and kills the users of a busy mount.
fn complete_mount(mount: &mut Part) {
    mount_from_server(mount);
    // For XFS and Btrfs, fsck does nothing.
    let has_checker = matches!(mount.text("type"), Some("ext2" | "ext3" | "ext4" | "reiserfs"));
    if has_checker && !mount.has("fsck") {
        mount.keys.push(("fsck", true.into()));
    }
    mount.keys.push(("force_unmount", true.into()));
}

/// By default Serviceguard does not restart a service, and its count of restarts does not expire.
fn complete_restart_limit(service: &mut Part) {
    match service.keys.iter().find(|(key, _)| *key == "restarts").and_then(|(_, count)| count.as_integer()) {
        None => service.keys.push(("restarts", 0.into())),
        Some(count) if count == 0 || count == i64::from(RESTARTS_MAX) => {}
        Some(_) => service.keys.push(("restart_window", RESTART_WINDOW_MAX.to_string().into())),
    }
}

/// The first variable in a command, such as `$SGCONF`. Only Serviceguard sets it.
fn variable(command: &str) -> Option<String> {
    let name = command.split_once('$')?.1.trim_start_matches('{');
    Some(format!("the value of ${}", name.split(|c: char| !c.is_ascii_alphanumeric() && c != '_').next()?))
}

/// With `fs_server`, `fs_name` is an exported directory.
fn mount_from_server(part: &mut Part) {
    let Some(source) = part.text("server").zip(part.text("device")).map(|(server, path)| format!("{server}:{path}"))
    else {
        return;
    };
    part.keys.retain(|(key, _)| !matches!(*key, "server" | "device"));
    part.keys.insert(0, ("source", source.into()));
    (part.kind, part.name) = ("network_mount", "network_mount".to_owned());
}

fn nodes(lines: &[Line], options: &ImportOptions) -> Vec<String> {
    if !options.nodes.is_empty() {
        return options.nodes.iter().map(ToString::to_string).collect();
    }
    let named = lines.iter().filter(|line| line.name == "node_name" && line.value != "*");
    let nodes: Vec<String> = named.map(|line| line.value.clone()).collect();
    if nodes.is_empty() { vec![ALL_NODES.to_owned()] } else { nodes }
}

fn address(file: &str, line: &Line, subnet: &str, options: &ImportOptions, imported: &mut Conversion) -> Part {
    let length = prefix(subnet, &line.value);
    if !subnet.contains('/') {
        let why = "the subnet has no prefix length, so it was guessed and may be wrong: check it with `ip address`";
        imported.note((file, line.number), ImportOutcome::Differs, &format!("{}/{length}", line.text()), why);
    }
    Part::ip("ip", format!("{}/{length}", line.value), options.device.clone())
}

/// The note for a legacy package's control script.
const CONTROL_SCRIPT: &str = "a control script calls Serviceguard commands (cmrunserv, cmmodnet) that pkgctl does not provide. Rewrite it as \
     resources: VG as volume_group, LV and FS as filesystem, IP and SUBNET as ip, SERVICE_CMD as program, and \
     customer_defined_run_cmds as script";

/// Whether the service has a command. If not, the command is in the control script, and a note lists the known
/// settings.
fn has_command(file: &str, line: &Line, part: &Part, imported: &mut Conversion) -> bool {
    let has = part.has("command");
    if !has {
        let times: String = part.keys.iter().map(|(key, value)| format!(", with {key} = {value}")).collect();
        let why = format!(
            "add a program resource of that name{times}: take its command from SERVICE_CMD in the control script"
        );
        imported.note((file, line.number), ImportOutcome::ToFillIn, &format!("service_name {}", line.value), why);
    }
    has
}

/// Collects resources of one kind, each of which is defined by several lines.
#[derive(Default)]
struct Records<'l> {
    /// Each resource with the line that declares it.
    parts: Vec<(&'l Line, Part)>,
    /// Settings that precede the declaration of their resource.
    early: Vec<(&'l Line, &'static str, toml::Value)>,
}

impl<'l> Records<'l> {
    fn begin(&mut self, line: &'l Line, part: Part) {
        self.parts.push((line, part));
        for (line, key, value) in std::mem::take(&mut self.early) {
            self.set(line, key, value);
        }
    }

    /// Sets a key on the last resource, or saves it for the next one if the key is already set.
    fn set(&mut self, line: &'l Line, key: &'static str, value: impl Into<toml::Value>) {
        match self.parts.last_mut().filter(|(_, part)| !part.has(key)) {
            Some((_, part)) => part.keys.push((key, value.into())),
            None => self.early.push((line, key, value.into())),
        }
    }

    /// Returns the resources, and notes settings that belong to none of them.
    fn finished(self, file: &str, imported: &mut Conversion) -> Vec<Part> {
        for (line, ..) in &self.early {
            let what = format!("{} {}", line.name, line.value);
            imported.note(
                (file, line.number),
                ImportOutcome::LeftOut,
                &what,
                "no resource in this file uses this setting",
            );
        }
        self.parts.into_iter().map(|(_, part)| part).collect()
    }
}

fn why(name: &str) -> &'static str {
    match name {
        "service_fail_fast_enabled" | "node_fail_fast_enabled" => {
            "a package failure does not reset the node: pkgctl restarts the resource, then fails the package over \
             and kills its remaining processes"
        }
        "monitored_subnet" => {
            "pkgctl monitors only the interface that carries the address: add a health check that probes a host on \
             this subnet"
        }
        "ip_subnet_node" => {
            "an address can run on any node of the package: remove nodes without this subnet from `nodes`"
        }
        "failback_policy" => {
            "with placement = \"fewest\" there is no preferred node to fail back to; use `pkgctl move`"
        }
        "failover_policy" => "use `placement` to control which of the listed nodes is chosen",
        "package_type" => {
            "replace a multi-node package by a resource with on = \"every-node\", or by a service enabled at boot"
        }
        "halt_script" => "a script resource uses one script to start and stop: make the start script handle `stop`",
        "dependency_condition" => "use the placement constraints `after`, `with` and `apart_from`",
        name if name.starts_with("vxvm") || name.starts_with("cvm") => {
            "VxVM disk groups are not supported: run `vxdg import` and `vxdg deport` from a script resource"
        }
        name if name.starts_with("pev_") => {
            "set these variables with environment = { … } in a program resource, or in the script"
        }
        "generic_resource_name" => "the package no longer fails over when this resource is down: test it in a `check`",
        "pv" => "the device is no longer reserved: add a `lun` for it, so that it rejects a former owner's writes",
        "fs_mount_opt" => "only -o and -r are understood: write the mount options in `options`",
        "service_halt_timeout" => "only a positive number of seconds is imported: set `stop_timeout`",
        "auto_run"
        | "halt_script_timeout"
        | "priority"
        | "run_script_timeout"
        | "service_restart"
        | "weight_name"
        | "weight_value" => "the value is invalid or repeated: correct it and import again",
        _ => "pkgctl has no equivalent",
    }
}

/// The mount options in arguments such as `-r -o noatime -o nodev`. None if there is another flag.
fn mount_options(given: &str) -> Option<Vec<String>> {
    let words = given.split_whitespace().map(|word| if word == "-r" { "ro" } else { word.trim_prefix("-o") });
    let options = words.flat_map(mount::options);
    options.map(|option| (!option.starts_with('-')).then(|| option.to_owned())).collect()
}

fn restarts(given: &str) -> Option<u32> {
    match given {
        "none" => Some(0),
        "unlimited" | "-r" => Some(RESTARTS_MAX),
        number => number.trim_start_matches("-r").trim().parse().ok().map(|number: u32| number.min(RESTARTS_MAX)),
    }
}

/// None for zero and `no_timeout`, which mean an unlimited time. pkgctl has no equivalent.
fn seconds(given: &str) -> Option<String> {
    given.parse().ok().filter(|seconds| *seconds > 0).map(|seconds| Millis::from_secs(seconds).to_string())
}

/// The subnet's prefix length. If it is not given, it is guessed from the trailing zeros of the subnet address. A guess
/// that is too short would capture the traffic to other networks, so it is below 24 only if the address requires that.
fn prefix(subnet: &str, address: &str) -> String {
    if let Some((_, prefix)) = subnet.split_once('/') {
        return prefix.to_owned();
    }
    let Ok(network) = subnet.parse::<std::net::Ipv4Addr>() else {
        return if address.contains(':') { "64" } else { "24" }.to_owned();
    };
    let host = address.parse().unwrap_or(network).octets();
    match network.octets() {
        [_, 0, 0, 0] if host[1] != 0 => 8,
        [_, _, 0, 0] if host[2] != 0 => 16,
        [_, _, _, 0] => 24,
        [_, _, _, last] => 32 - last.trailing_zeros(),
    }
    .to_string()
}
