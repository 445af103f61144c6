//! Kind `drbd`: a block device that DRBD mirrors between two nodes, promoted on the owner.

use serde::{Deserialize, Serialize};
use toml::Value;

use super::schema::given;
use super::{Capabilities, ReplicationMode};
use super::{Field, Guarantee, Hold, Named, Replicated, Schema, Spec};
use crate::package::file::{Diagnostics, Keys};
use crate::package::problem::quoted;
use crate::package::{Claim, Millis, Prerequisite};

/// The keys of the kind.
pub static SCHEMA: Schema = Schema {
    word: "drbd",
    whose: "a drbd resource",
    about: "a DRBD device, replicated between two nodes",
    timeout: Millis::from_secs(60),
    fields: &[
        Field::new("resource", "DRBD resource name", "required", "as in `/etc/drbd.d`, with one volume"),
        Field::new("device", "`/dev/drbdN`", "`\"/dev/drbd0\"`", "that resource's block device"),
    ],
    has_processes: false,
    is_replicated: true,
    asks_itself: true,
    named: |keys| {
        let default = || given(keys, "resource").map(|(span, _)| (span, DEVICE_DEFAULT));
        Named { lun: given(keys, "device").or_else(default), ..Named::default() }
    },
};

/// The path at which the kernel module also calls it.
pub(crate) const DRBDADM: &str = "/sbin/drbdadm";
pub(in crate::package) const DEVICE_PREFIX: &str = "/dev/drbd";
const DEVICE_DEFAULT: &str = "/dev/drbd0";
const RESOURCE: &str = "resource = \"r0\"";
const DEVICE: &str = "device = \"/dev/drbd1\"";
const NAME_MAX_BYTES: usize = 127;

/// A DRBD resource.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DrbdResource {
    pub(crate) resource: String,
    pub(crate) minor: u32,
}

impl DrbdResource {
    pub(crate) fn device(&self) -> String {
        format!("{DEVICE_PREFIX}{}", self.minor)
    }
}

impl DrbdResource {
    pub(super) fn capabilities(&self) -> Capabilities<'_> {
        Capabilities {
            mode: ReplicationMode::Sync,
            min_copies: 1,
            followers: &[],
            restarts: (0, super::program::RESTART_WINDOW_DEFAULT),
            manages_files: false,
            can_rebuild: true,
            is_persistent: true,
            promotes_by_position: false,
            has_one_acknowledger: false,
            has_common_positions: true,
            is_promoted_first: false,
            resumes_after_halt: true,
            takes_guidance: false,
            reports_details: false,
            has_urgent_warnings: false,
            verifies_reload: true,
            has_lineage: false,
            inspected_product: None,
            seed_obstacle: None,
            restart_obstacle: None,
        }
    }
}

impl Spec for DrbdResource {
    fn values(&self) -> Vec<(&'static str, Value)> {
        vec![("resource", self.resource.as_str().into()), ("device", self.device().into())]
    }

    fn hold(&self) -> Hold<'_> {
        Hold::Replica(Replicated::Drbd(self))
    }

    fn claims(&self) -> Vec<Claim> {
        vec![Claim::Device(self.device())]
    }

    fn provides(&self, device: &str) -> bool {
        device == self.device()
    }

    fn needs(&self) -> Vec<(&'static str, Prerequisite)> {
        vec![("resource", Prerequisite::Executable(DRBDADM.to_owned()))]
    }

    /// A former owner's writes freeze, and never reach the promoted copy.
    fn guarantee(&self, _below: Option<Guarantee>) -> Guarantee {
        Guarantee::Storage
    }
}

/// Parses a drbd resource. Problems go to `report`.
pub(super) fn read(keys: &Keys<'_>, report: &mut Diagnostics) -> Option<DrbdResource> {
    let resource = resource(keys, report);
    let minor = minor(keys, report);
    Some(DrbdResource { resource: resource?, minor: minor? })
}

fn resource(keys: &Keys<'_>, report: &mut Diagnostics) -> Option<String> {
    let given = keys.need_text("resource", RESOURCE, report)?;
    let name = given.get_ref().trim();
    let is_plain = name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.+".contains(c));
    // drbdadm would apply every command to all resources.
    if !is_plain || name == "all" || name.len() > NAME_MAX_BYTES {
        let what = format!("{} is not the name of one DRBD resource", quoted(name));
        report.add(given.span(), what, format!("write a name that `drbdadm sh-resources` shows, as in {RESOURCE}"));
        return None;
    }
    Some(name.to_owned())
}

fn minor(keys: &Keys<'_>, report: &mut Diagnostics) -> Option<u32> {
    let Some(given) = keys.text("device", DEVICE, report) else { return Some(0) };
    let number = given.get_ref().strip_prefix(DEVICE_PREFIX);
    let minor = number.and_then(|number| number.parse().ok().filter(|minor: &u32| minor.to_string() == number));
    if minor.is_none() {
        let what = format!("{} is not a numbered DRBD device", quoted(given.get_ref()));
        report.add(given.span(), what, format!("write the path that `drbdadm sh-dev` shows, as in {DEVICE}"));
    }
    minor
}

#[cfg(test)]
mod tests {
    use crate::package::kind::Guarantee;
    use crate::package::{Package, parse};

    fn read(drbd: &str, device: &str) -> Result<Package, String> {
        let filesystem = format!("kind = \"filesystem\"\ndevice = \"{device}\"\nmount = \"/srv/x\"\ntype = \"ext4\"");
        let resources = format!("[[resource]]\nkind = \"drbd\"\n{drbd}\n[[resource]]\n{filesystem}");
        parse("p", &format!("name = \"p\"\nnodes = [\"n1\", \"n2\"]\n{resources}")).map_err(|all| all.to_string())
    }

    #[test]
    fn a_filesystem_on_the_device_is_fenced() {
        for (drbd, device) in
            [("resource = \"r0\"", "/dev/drbd0"), ("resource = \" data \"\ndevice = \"/dev/drbd12\"", "/dev/drbd12")]
        {
            let package = read(drbd, device).unwrap();
            assert_eq!(package.guarantee(&package.resources[1]), Guarantee::Storage);
        }
    }

    #[test]
    fn invalid_settings_are_reported_with_their_cause() {
        for (drbd, device, problem) in [
            ("", "/dev/drbd0", "needs 'resource'"),
            ("resource = \"all\"", "/dev/drbd0", "not the name of one"),
            ("resource = \"--force\"", "/dev/drbd0", "not the name of one"),
            ("resource = \"r0\"\ndevice = \"/dev/sdb\"", "/dev/sdb", "not a numbered DRBD device"),
            ("resource = \"r0\"", "/dev/drbd1", "same 'device'"),
            ("resource = \"r0\"\non = \"every-node\"", "/dev/drbd0", "already runs on every listed node"),
        ] {
            let problems = read(drbd, device).unwrap_err();
            assert!(problems.contains(problem), "{drbd}: {problems}");
        }
    }
}
