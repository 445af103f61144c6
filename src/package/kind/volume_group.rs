//! Kind `volume_group`: an LVM volume group, active on the owner.

use serde::{Deserialize, Serialize};
use toml::Value;

use super::options::FAILOVER_WITHOUT_FENCING;
use super::schema::{UNFENCED, given, unfenced};
use super::{Field, Guarantee, Hold, Named, Schema, Spec};
use crate::package::file::{Diagnostics, Keys};
use crate::package::problem::quoted;
use crate::package::{Claim, Millis, Prerequisite};

/// The keys of the kind.
pub static SCHEMA: Schema = Schema {
    word: "volume_group",
    whose: "a volume_group resource",
    about: "an LVM volume group, active on the owner",
    // All of the group's logical volumes are activated.
    timeout: Millis::from_secs(60),
    fields: &[
        Field::new("group", "volume group name", "required", "as `vgs` shows it; its volumes are `/dev/GROUP/VOLUME`"),
        UNFENCED,
        FAILOVER_WITHOUT_FENCING,
    ],
    has_processes: false,
    is_replicated: false,
    asks_itself: false,
    named: |keys| {
        let group = given(keys, "group").map(|(span, group)| (span, bare_name(group)));
        Named { group, unfenced: unfenced(keys), ..Named::default() }
    },
};

/// A volume group.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct VolumeGroupResource {
    pub group: String,
    /// The operator accepts that the group is not on the package's LUNs, so nothing blocks a former owner's writes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unfenced: bool,
}

impl Spec for VolumeGroupResource {
    fn values(&self) -> Vec<(&'static str, Value)> {
        vec![("group", self.group.as_str().into()), ("unfenced", self.unfenced.into())]
    }

    fn hold(&self) -> Hold<'_> {
        Hold::Volumes(self)
    }

    fn claims(&self) -> Vec<Claim> {
        vec![Claim::Volumes(self.group.clone())]
    }

    fn provides(&self, device: &str) -> bool {
        has_volume(&self.group, device)
    }

    fn needs(&self) -> Vec<(&'static str, Prerequisite)> {
        vec![("group", Prerequisite::VolumeGroup(self.group.clone()))]
    }

    /// The owner verifies that all of the group's physical volumes are on the package's LUNs.
    fn guarantee(&self, _below: Option<Guarantee>) -> Guarantee {
        if self.unfenced { Guarantee::Nothing } else { Guarantee::Storage }
    }
}

const EXAMPLE: &str = "group = \"vg1\"";
/// LVM's own limit.
const NAME_MAX_BYTES: usize = 127;

/// A group may be written as `vg1` or `/dev/vg1`.
fn bare_name(group: &str) -> &str {
    group.trim_prefix("/dev/")
}

/// The directory of a group's logical volumes.
fn directory(group: &str) -> String {
    format!("/dev/{group}")
}

/// Whether a device is a volume of a group, by either of its names: `/dev/vg1/data`, `/dev/mapper/vg1-data`.
pub(crate) fn has_volume(group: &str, device: &str) -> bool {
    if let Some(name) = device.strip_prefix("/dev/mapper/") {
        return group_of(name).as_deref() == Some(group);
    }
    device.strip_prefix(&directory(group)).is_some_and(|rest| rest.len() > 1 && rest.starts_with('/'))
}

/// The group of a volume as the device mapper names it: `vg1-data`, with every hyphen of a name doubled.
pub(crate) fn group_of(mapped: &str) -> Option<String> {
    let mut group = String::new();
    let mut rest = mapped;
    while let Some((part, after)) = rest.split_once('-') {
        group.push_str(part);
        match after.strip_prefix('-') {
            None => return Some(group).filter(|group| !group.is_empty()),
            Some(after) => {
                group.push('-');
                rest = after;
            }
        }
    }
    None
}

/// Parses a volume_group resource. Problems go to `report`.
pub fn read(keys: &Keys<'_>, report: &mut Diagnostics) -> Option<VolumeGroupResource> {
    let unfenced = keys.truth("unfenced", false, report);
    let given = keys.need_text("group", EXAMPLE, report)?;
    let word = bare_name(given.get_ref());
    let is_proper = |c: char| c.is_ascii_alphanumeric() || "+_.-".contains(c);
    let is_name = !word.is_empty() && word.len() <= NAME_MAX_BYTES && word.chars().all(is_proper);
    if is_name && !word.starts_with(['-', '.']) {
        return Some(VolumeGroupResource { group: word.to_owned(), unfenced });
    }
    let what = format!("{} is not a valid volume group name", quoted(given.get_ref()));
    report.add(
        given.span(),
        what,
        format!("write {EXAMPLE}, as 'vgs' shows it; specify the logical volume in a filesystem resource"),
    );
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_volume_is_recognized_by_both_of_its_names() {
        for (group, device) in [
            ("vg1", "/dev/vg1/data"),
            ("vg1", "/dev/mapper/vg1-data"),
            ("vg-a", "/dev/mapper/vg--a-data--x"),
            ("vg-a", "/dev/vg-a/data-x"),
        ] {
            assert!(has_volume(group, device), "{group} {device}");
        }
        for (group, device) in [
            ("vg1", "/dev/vg1"),
            ("vg1", "/dev/vg1/"),
            ("vg1", "/dev/vg10/data"),
            ("vg", "/dev/mapper/vg--a-data"),
            ("vg1", "/dev/mapper/vg1"),
            ("vg1", "/dev/sda1"),
        ] {
            assert!(!has_volume(group, device), "{group} {device}");
        }
    }

    #[test]
    fn both_spellings_name_the_same_group() {
        let group = |name: &str| format!("[[resource]]\nkind = \"volume_group\"\ngroup = \"{name}\"\n");
        let text = format!("name = \"p\"\nnodes = [\"n1\"]\n{}{}", group("vg1"), group("/dev/vg1"));
        let problems = crate::package::parse("p.toml", &text).unwrap_err().to_string();
        assert!(problems.contains("is already the volume group"), "{problems}");
    }
}
