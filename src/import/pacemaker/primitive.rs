//! Translates one primitive into a resource kind.

use ipnet::IpNet;

use super::cib::{Cib, Element, Settings, id};
use super::resources::{Outcome, Shape};
use super::values::parse_bool;
use super::{mount, operations, rules, source};
use crate::import::ImportOptions;
use crate::import::command::{is_active, lists_processes};
use crate::import::draft::Part;
use crate::import::route::Route;
use crate::package::kind::ocf::not_here::NOT_HERE;

const CLUSTER_FILESYSTEMS: &str = "cluster filesystems are out of scope: a filesystem is mounted on one node at a time";
const HIDDEN_PROCESSES: &str = "the agent sees only the processes that it has started: if its monitor looks for \
     others, replace it with a `check` that has a `command` and `on_host = true`";
const NO_DEVICE: &str = "the CIB names neither the interface nor its subnet: import again with `--device INTERFACE`, \
     or delete this line and write the subnet's prefix length in `address`";
/// Refused agents that no other resource needs in order to work.
const NEEDLESS: [&str; 12] = [
    "attribute",
    "ClusterMon",
    "drbd-attr",
    "ethmonitor",
    "HealthCPU",
    "HealthIOWait",
    "HealthSMART",
    "ifspeed",
    "NodeUtilization",
    "portblock",
    "SendArp",
    "SysInfo",
];

/// A primitive, with the settings that it inherits.
pub struct Primitive<'d> {
    pub cib: &'d Cib<'d>,
    pub element: Element<'d>,
    /// The element, then its template.
    pub sources: Vec<Element<'d>>,
    pub class: &'d str,
    pub provider: &'d str,
    pub agent: &'d str,
    pub parameters: Settings<'d>,
    pub meta: Settings<'d>,
}

impl<'d> Primitive<'d> {
    pub fn read(cib: &'d Cib<'d>, element: Element<'d>) -> Self {
        let template = cib.read(element, "template", |name| cib.named(name));
        let sources: Vec<Element<'d>> = [element].into_iter().chain(template).collect();
        let attribute = |name| sources.iter().find_map(|source| cib.text(*source, name)).unwrap_or_default();
        let parents =
            element.ancestors().skip(1).take_while(|parent| parent.is_element() && !parent.has_tag_name("resources"));
        let inherited = || sources.iter().copied().chain(parents.clone());
        let [class, provider, agent] = ["class", "provider", "type"].map(attribute);
        let selects = |rule| rules::selects(rule, [class, provider, agent], None);
        Self {
            cib,
            element,
            class,
            provider,
            agent,
            parameters: cib.settings(inherited(), "instance_attributes"),
            meta: cib.settings_where(inherited().chain(cib.section("rsc_defaults")), "meta_attributes", selects),
            sources,
        }
    }

    pub fn name(&self) -> &'d str {
        id(self.element)
    }

    pub fn differs(&self, why: impl Into<String>) {
        self.cib.differs(self.element, self.name(), why);
    }

    /// Reports one of its settings as a difference that must be resolved.
    pub(crate) fn must_resolve(&self, setting: &str, why: &str) {
        self.cib.must_resolve(self.element, self.element, &format!("{} {setting}", self.name()), why);
    }

    pub(crate) fn omit(&self, why: &str) -> Outcome<'d> {
        let owner = if self.provider.is_empty() { self.class } else { self.provider };
        self.cib.omit(self.element, &format!("{} ({owner}:{})", self.name(), self.agent), why);
        if NEEDLESS.contains(&self.agent) { Outcome::Needless } else { Outcome::Missing }
    }

    /// Why pkgctl refuses its OCF agent, if it does.
    pub fn refusal(&self) -> Option<&'static str> {
        match self.agent {
            "controld" | "o2cb" | "clvm" | "clvmd" | "lvmlockd" => Some(CLUSTER_FILESYSTEMS),
            "VirtualDomain" | "Xen" | "vmware" => {
                Some("virtual machines are out of scope: the guest could keep running on the old node after a failover")
            }
            "remote" => Some("remote nodes are out of scope: join the machine as a full member"),
            "ldirectord" => Some("IPVS is out of scope: use a userspace load balancer such as HAProxy"),
            "galera" => Some("multi-primary databases are out of scope: enable the service at boot on every node"),
            _ => {
                let agent = format!("{}:{}", self.provider, self.agent);
                NOT_HERE.iter().find(|(refused, _)| *refused == agent).map(|(_, why)| *why)
            }
        }
    }

    /// An `ocf` resource with the same parameters.
    pub(crate) fn as_agent(&self) -> Part {
        let parameters = self.parameters.passed_on(|_| true);
        if let Some((name, _)) =
            parameters.iter().find(|(name, value)| name.contains("monitor") && lists_processes(value))
        {
            self.must_resolve(name, HIDDEN_PROCESSES);
        } else if !matches!(self.provider, "heartbeat" | "pacemaker" | "linbit")
            || self.parameters.any(&["monitor_hook"]).is_some()
        {
            self.differs(HIDDEN_PROCESSES);
        }
        let parameters: toml::Table =
            parameters.into_iter().map(|(name, value)| (name.to_owned(), value.into())).collect();
        Part::new("ocf", self.name())
            .with("agent", format!("{}:{}", self.provider, self.agent))
            .with_some("parameters", (!parameters.is_empty()).then_some(parameters))
    }
}

pub(crate) fn translate<'d>(primitive: &Primitive<'d>, shape: Shape, options: &ImportOptions) -> Outcome<'d> {
    let name = primitive.name();
    let parameters = &primitive.parameters;
    let is_standard = matches!(primitive.provider, "heartbeat" | "pacemaker");
    let part = match (primitive.class, primitive.agent) {
        ("ocf", "IPaddr2" | "IPaddr" | "IPv6addr") if is_standard => address(primitive, options),
        ("ocf", "Filesystem") if is_standard => match filesystem(primitive) {
            Some(part) => part,
            None => return primitive.omit(CLUSTER_FILESYSTEMS),
        },
        ("ocf", "LVM-activate" | "LVM") if is_standard => {
            if parameters.read("activation_mode", |mode| (mode == "shared").then_some(())).is_some() {
                return primitive.omit(CLUSTER_FILESYSTEMS);
            }
            parameters.accept("activation_mode", &["exclusive"]);
            parameters.accept("vg_access_mode", &["system_id"]);
            parameters.read("exclusive", |value| parse_bool(value).filter(|is| *is));
            let group = parameters.any(&["vgname", "volgrpname"]).unwrap_or_default();
            Part::new("volume_group", name).with("group", mount::volume_group(group))
        }
        ("ocf", "Route") if is_standard => return route(primitive),
        ("ocf", "IPsrcaddr") if is_standard => return source::translate(primitive),
        ("ocf", "ping" | "pingd") if is_standard => return Outcome::Ping(parameters.text("name").unwrap_or("pingd")),
        ("ocf", _) => match primitive.refusal() {
            Some(why) => return primitive.omit(why),
            None => primitive.as_agent(),
        },
        ("systemd" | "lsb", _)
            if shape == Shape::EveryNode && primitive.meta.read("is-managed", parse_bool) == Some(false) =>
        {
            return Outcome::Part(watcher(primitive));
        }
        ("systemd", unit) => Part::new("systemd", name).with("unit", unit),
        ("service", unit) => {
            primitive.differs("imported as a systemd unit; if Pacemaker ran an init script, use kind = \"script\"");
            Part::new("systemd", name).with("unit", unit)
        }
        ("lsb", script) => Part::new("script", name).with("script", init_script(script)),
        _ => return primitive.omit("pkgctl has no equivalent of this resource class"),
    };
    Outcome::Part(operations::apply(primitive, part))
}

fn init_script(name: &str) -> String {
    if name.starts_with('/') { mount::path(name) } else { format!("/etc/init.d/{name}") }
}

/// A check for a service that runs on every node, and that Pacemaker only monitors.
fn watcher(primitive: &Primitive<'_>) -> Part {
    let mut check = operations::check(primitive);
    if primitive.class == "systemd" {
        check.entry("command").or_insert(is_active(primitive.agent).into());
        return Part::placeholder(primitive.name(), None, check);
    }
    check.entry("command").or_insert(vec![init_script(primitive.agent).as_str(), "status"].into());
    check.insert("on_host".to_owned(), true.into());
    // The resource's name appears in the process list, where the script could mistake it for the service.
    Part::placeholder("track", None, check)
}

fn address(primitive: &Primitive<'_>, options: &ImportOptions) -> Part {
    let parameters = &primitive.parameters;
    parameters.ignore(&["arp_bg", "arp_count", "arp_count_refresh", "arp_interval", "arp_sender", "send_arp_opts"]);
    parameters.ignore(&["broadcast", "flush_routes", "nodad", "run_arping"]);
    let nic = parameters.any(&["nic"]);
    let alias = nic.and_then(|nic| nic.split_once(':'));
    let device = alias.map(|(device, _)| device).or(nic).map(str::to_owned).or_else(|| options.device.clone());
    let address = parameters.any(&["ip", "ipv6addr"]).unwrap_or_default();
    let address = match parameters.any(&["cidr_netmask", "netmask"]) {
        _ if address.contains('/') => address.to_owned(),
        Some(mask) => match mask.parse::<std::net::Ipv4Addr>() {
            Ok(mask) => format!("{address}/{}", u32::from(mask).leading_ones()),
            Err(_) => format!("{address}/{mask}"),
        },
        None => {
            if device.is_some() {
                primitive.differs(
                    "without cidr_netmask, Pacemaker uses the interface's prefix length: write that in `address`, in \
                     place of /32 or /128",
                );
            }
            format!("{address}/{}", if address.contains(':') { 128 } else { 32 })
        }
    };
    let suffix = || alias.map(|(_, suffix)| suffix).or_else(|| parameters.any(&["iflabel"]));
    let label = device.as_ref().and_then(|device| Some(format!("{device}:{}", suffix()?)));
    let lacks_device =
        device.is_none() && address.parse::<IpNet>().is_ok_and(|net| net.prefix_len() == net.max_prefix_len());
    let mut part = Part::ip(primitive.name(), address, device).with_some("label", label);
    if lacks_device {
        part.keys.push(("device", "".into()));
        part.remedies.push(("device", NO_DEVICE));
    }
    part
}

/// None for a cluster filesystem.
fn filesystem(primitive: &Primitive<'_>) -> Option<Part> {
    let name = primitive.name();
    let parameters = &primitive.parameters;
    let text = |key| parameters.text(key).unwrap_or_default();
    parameters.ignore(&["fast_stop", "kill_signals", "signal_delay", "statusfile_prefix", "term_signals"]);
    let mut options: Vec<&str> = mount::options(text("options")).collect();
    let fstype = text("fstype");
    let part = match fstype {
        "gfs" | "gfs2" | "ocfs2" | "vxfs" | "cvfs" => return None,
        "nfs" | "nfs4" | "cifs" | "smb3" => Part::new("network_mount", name).with("source", text("device")),
        _ if options.contains(&"bind") => {
            options.retain(|option| *option != "bind");
            Part::new("bind_mount", name).with("source", mount::path(text("device")))
        }
        _ => Part::new("filesystem", name).with("device", mount::device(text("device"))),
    };
    // The agent skips the journaling filesystems that it knows, and fsck.btrfs does nothing.
    let checks_by_default = matches!(fstype, "ext2" | "f2fs");
    let fsck = |value| match value {
        "force" => Some(true),
        "auto" => Some(checks_by_default),
        "no" => Some(false),
        _ => None,
    };
    let checks = parameters.read("run_fsck", fsck).unwrap_or(checks_by_default) && part.kind == "filesystem";
    // `safe` and `move` only change how the agent finds the processes. It treats an invalid value as false.
    let kills = |value| matches!(value, "" | "safe" | "move").then_some(true).or(parse_bool(value));
    let is_forced = parameters.read("force_unmount", kills).unwrap_or(!parameters.names().contains(&"force_unmount"));
    let fstype = (part.kind != "bind_mount").then_some(fstype);
    let part = part
        .with("mount", mount::path(text("directory")))
        .with_some("type", fstype)
        .with_some("options", (!options.is_empty()).then_some(options))
        .with_some("fsck", checks.then_some(true))
        .with_some("force_unmount", is_forced.then_some(true));
    Some(part)
}

fn route<'d>(primitive: &Primitive<'d>) -> Outcome<'d> {
    let parameters = &primitive.parameters;
    let [to, via, source, device] = ["destination", "gateway", "source", "device"].map(|name| parameters.any(&[name]));
    let family = parameters.read("family", |family| matches!(family, "ip4" | "ip6" | "detect").then_some(family));
    let to = if (to, family) == (Some("default"), Some("ip6")) { Some("::/0") } else { to };
    let route = to.and_then(|to| Route::new(to, via, source, device));
    let Some(route) = route else { return primitive.omit(Route::UNSUPPORTED) };
    if !matches!(parameters.any(&["table"]), None | Some("main" | "254")) {
        return primitive.omit(Route::UNSUPPORTED);
    }
    primitive.differs(Route::DIFFERS);
    operations::apply(primitive, Part::new("ip", primitive.name()));
    Outcome::Route(route)
}
