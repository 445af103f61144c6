//! Kind `lun`: a device with persistent reservations.

use serde::{Deserialize, Serialize};
use toml::Value;

use super::schema::given;
use super::{Field, Guarantee, Hold, Named, Schema, Spec};
use crate::package::file::{At, Diagnostics, Keys};
use crate::package::problem::quoted;
use crate::package::storage::lies_on;
use crate::package::{Claim, Millis, Prerequisite};

/// The keys of the kind.
pub static SCHEMA: Schema = Schema {
    word: "lun",
    whose: "a lun resource",
    about: "a LUN, reserved for the owner",
    // The array may be busy, or one of its paths may be failing.
    timeout: Millis::from_secs(30),
    fields: &[
        Field::new(
            "device",
            "path below `/dev`",
            "required",
            "the whole LUN, with the same path on every node: `/dev/disk/by-id/…`, or `/dev/mapper/…` for multipath",
        ),
        Field::new(
            "abort",
            "true or false",
            "`true`",
            "abort the previous owner's outstanding commands on preemption; set `false` if the target cannot (LIO \
             behind tcm_loop hangs on Linux 6.1)",
        )
        .live(),
        Field::new(
            "preempt_foreign",
            "true or false",
            "`false`",
            "also preempt reservation keys from outside this cluster",
        )
        .live(),
    ],
    has_processes: false,
    is_replicated: false,
    asks_itself: false,
    named: |keys| Named { lun: given(keys, "device"), ..Named::default() },
};

/// A LUN of a storage array, reserved for the package's owner (SCSI-3 persistent reservations).
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LunResource {
    /// A path that is the same on every node: `/dev/disk/by-id/…` or `/dev/mapper/…`.
    pub device: String,
    /// Whether preemption also aborts the previous owner's outstanding commands.
    pub abort: bool,
    /// Whether keys that are not this cluster's may be preempted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub preempt_foreign: bool,
}

impl Spec for LunResource {
    fn values(&self) -> Vec<(&'static str, Value)> {
        vec![
            ("device", self.device.as_str().into()),
            ("abort", self.abort.into()),
            ("preempt_foreign", self.preempt_foreign.into()),
        ]
    }

    fn hold(&self) -> Hold<'_> {
        Hold::Reservation(self)
    }

    fn claims(&self) -> Vec<Claim> {
        vec![Claim::Device(self.device.clone())]
    }

    fn provides(&self, device: &str) -> bool {
        lies_on(device, &self.device)
    }

    fn needs(&self) -> Vec<(&'static str, Prerequisite)> {
        vec![
            ("device", Prerequisite::Device(self.device.clone())),
            ("device", Prerequisite::Unmounted(self.device.clone())),
        ]
    }

    fn guarantee(&self, _below: Option<Guarantee>) -> Guarantee {
        Guarantee::Storage
    }
}

/// Longest path of a device or mount point, in bytes.
pub(crate) const PATH_MAX_BYTES: usize = 512;

const DEVICE: &str = "device = \"/dev/disk/by-id/wwn-0x5000c500a1b2c3d4\"";

/// Parses a lun resource. Problems go to `report`.
pub fn read(keys: &Keys<'_>, report: &mut Diagnostics) -> Option<LunResource> {
    let device = device(keys, report);
    let abort = keys.truth("abort", true, report);
    let preempt_foreign = keys.truth("preempt_foreign", false, report);
    Some(LunResource { device: device?, abort, preempt_foreign })
}

/// Parses the required key `device` as a path below `/dev`.
pub fn device(keys: &Keys<'_>, report: &mut Diagnostics) -> Option<String> {
    let given = keys.need_text("device", DEVICE, report)?;
    if given.get_ref().contains('=') && !given.get_ref().starts_with('/') {
        let what =
            format!("{} is neither a device path nor the UUID of a filesystem resource", quoted(given.get_ref()));
        let remedy = format!("write {DEVICE}; a filesystem also accepts \"UUID=…\" as `blkid` shows it");
        report.add(given.span(), what, remedy);
        return None;
    }
    let path = plain_path(&given, report)?;
    if path.starts_with("/dev/") {
        return Some(path);
    }
    let what = format!("{} is not below /dev", quoted(&path));
    report.add(given.span(), what, format!("use a block device path that is the same on every listed node: {DEVICE}"));
    None
}

/// Requires an absolute, normalized path, so that paths can be compared as strings.
pub(crate) fn plain_path(given: &At<&str>, report: &mut Diagnostics) -> Option<String> {
    let path = *given.get_ref();
    let odd = |part: &str| part.is_empty() || part == "." || part == "..";
    let (what, remedy) = if !path.starts_with('/') {
        ("is not an absolute path", "use a path that begins with /")
    } else if path.len() > PATH_MAX_BYTES {
        ("exceeds the maximum path length of 512 bytes", "use a shorter path")
    } else if path.chars().any(|c| c.is_whitespace() || c.is_control()) {
        ("contains whitespace or a control character", "use a path without them")
    } else if path[1..].split('/').any(odd) {
        ("is not a normalized path", "write it without '//', '.', '..' or a trailing '/'")
    } else {
        return Some(path.to_owned());
    };
    report.add(given.span(), format!("{} {what}", quoted(path)), remedy);
    None
}
