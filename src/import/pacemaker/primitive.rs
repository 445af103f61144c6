//! Translates one primitive into a resource kind.

use super::cib::{Cib, Element, Settings, id};
use super::operations;
use super::resources::Outcome;
use super::values::truth;
use crate::import::ImportOptions;
use crate::import::draft::Part;
use crate::import::route::Route;
use crate::package::kind::ocf::not_here::NOT_HERE;

const CLUSTER_FILESYSTEMS: &str = "cluster filesystems are out of scope: a filesystem is mounted on one node at a time";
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
        Self {
            cib,
            element,
            class: attribute("class"),
            provider: attribute("provider"),
            agent: attribute("type"),
            parameters: cib.settings(inherited(), "instance_attributes"),
            meta: cib.settings(inherited().chain(cib.section("rsc_defaults")), "meta_attributes"),
            sources,
        }
    }

    pub fn name(&self) -> &'d str {
        id(self.element)
    }

    pub fn differs(&self, why: impl Into<String>) {
        self.cib.differs(self.element, self.name(), why);
    }

    pub fn omit(&self, why: &str) -> Outcome<'d> {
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
    pub fn as_agent(&self) -> Part {
        let parameters = self.parameters.passed_on(|_| true);
        let parameters: toml::Table =
            parameters.into_iter().map(|(name, value)| (name.to_owned(), value.into())).collect();
        Part::new("ocf", self.name())
            .with("agent", format!("{}:{}", self.provider, self.agent))
            .with_some("parameters", (!parameters.is_empty()).then_some(parameters))
    }
}

pub fn translate<'d>(primitive: &Primitive<'d>, options: &ImportOptions) -> Outcome<'d> {
    let (name, parameters) = (primitive.name(), &primitive.parameters);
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
            parameters.read("exclusive", |value| truth(value).filter(|is| *is));
            Part::new("volume_group", name).with("group", parameters.any(&["vgname", "volgrpname"]).unwrap_or_default())
        }
        ("ocf", "Route") if is_standard => return route(primitive),
        ("ocf", "ping" | "pingd") if is_standard => return Outcome::Ping(parameters.text("name").unwrap_or("pingd")),
        ("ocf", _) => match primitive.refusal() {
            Some(why) => return primitive.omit(why),
            None => primitive.as_agent(),
        },
        ("systemd", unit) => Part::new("systemd", name).with("unit", unit),
        ("service", unit) => {
            primitive.differs(format!(
                "imported as a systemd unit; if Pacemaker ran /etc/init.d/{unit}, use kind = \"script\""
            ));
            Part::new("systemd", name).with("unit", unit)
        }
        ("lsb", script) if script.starts_with('/') => Part::new("script", name).with("script", script),
        ("lsb", script) => Part::new("script", name).with("script", format!("/etc/init.d/{script}")),
        _ => return primitive.omit("pkgctl has no equivalent of this resource class"),
    };
    Outcome::Part(operations::apply(primitive, part))
}

fn address(primitive: &Primitive<'_>, options: &ImportOptions) -> Part {
    let parameters = &primitive.parameters;
    parameters.ignore(&["arp_bg", "arp_count", "arp_interval"]);
    let device = parameters.any(&["nic"]).map(str::to_owned).or_else(|| options.device.clone());
    let address = parameters.any(&["ip", "ipv6addr"]).unwrap_or_default();
    let address = match parameters.any(&["cidr_netmask", "netmask"]) {
        _ if address.contains('/') => address.to_owned(),
        Some(mask) => match mask.parse::<std::net::Ipv4Addr>() {
            Ok(mask) => format!("{address}/{}", u32::from(mask).leading_ones()),
            Err(_) => format!("{address}/{mask}"),
        },
        None => {
            primitive.differs(
                "without cidr_netmask, Pacemaker uses the interface's prefix length: write that in `address`, in \
                     place of /32 or /128",
            );
            format!("{address}/{}", if address.contains(':') { 128 } else { 32 })
        }
    };
    let label = device.as_ref().and_then(|device| Some(format!("{device}:{}", parameters.any(&["iflabel"])?)));
    Part::ip(primitive.name(), address, device).with_some("label", label)
}

/// None for a cluster filesystem.
fn filesystem(primitive: &Primitive<'_>) -> Option<Part> {
    let (name, parameters) = (primitive.name(), &primitive.parameters);
    let text = |key| parameters.text(key).unwrap_or_default();
    parameters.ignore(&["fast_stop", "force_unmount"]);
    let options =
        text("options").split(',').map(str::trim).filter(|one| !matches!(*one, "" | "defaults" | "rw" | "_netdev"));
    let (mut options, fstype): (Vec<&str>, _) = (options.collect(), text("fstype"));
    let part = match fstype {
        "gfs" | "gfs2" | "ocfs2" | "vxfs" | "cvfs" => return None,
        "nfs" | "nfs4" | "cifs" | "smb3" => Part::new("network_mount", name).with("source", text("device")),
        _ if options.contains(&"bind") => {
            options.retain(|option| *option != "bind");
            Part::new("bind_mount", name).with("source", text("device"))
        }
        _ => Part::new("filesystem", name).with("device", device(text("device"))),
    };
    let fsck = |value| match value {
        "force" => Some(true),
        "auto" | "no" => Some(false),
        _ => None,
    };
    let checks = part.kind == "filesystem" && parameters.read("run_fsck", fsck) == Some(true);
    let fstype = (part.kind != "bind_mount").then_some(fstype);
    let part = part.with("mount", text("directory")).with_some("type", fstype);
    Some(part.with_some("options", (!options.is_empty()).then_some(options)).with_some("fsck", checks.then_some(true)))
}

/// The path of a device that may be named by its UUID or label.
fn device(given: &str) -> String {
    for (start, directory) in [("UUID=", "by-uuid"), ("-U ", "by-uuid"), ("LABEL=", "by-label"), ("-L ", "by-label")] {
        if let Some(name) = given.strip_prefix(start) {
            return format!("/dev/disk/{directory}/{}", name.trim().trim_matches('"'));
        }
    }
    given.to_owned()
}

fn route<'d>(primitive: &Primitive<'d>) -> Outcome<'d> {
    let parameters = &primitive.parameters;
    let [to, via, source, device] = ["destination", "gateway", "source", "device"].map(|name| parameters.any(&[name]));
    let route = to.and_then(|to| Route::new(to, via, source, device));
    let Some(route) = route.filter(|_| parameters.any(&["table"]).is_none()) else {
        return primitive.omit(Route::UNSUPPORTED);
    };
    primitive.differs(Route::DIFFERS);
    operations::apply(primitive, Part::new("ip", primitive.name()));
    Outcome::Route(route)
}
