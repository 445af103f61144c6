//! Kind `filesystem`: mounted where the package runs.

use serde::{Deserialize, Serialize};
use toml::Value;

use super::lun::{PATH_MAX_BYTES, device, plain_path};
use super::options::FAILOVER_WITHOUT_FENCING;
use super::schema::{UNFENCED, given, unfenced};
use super::{FORCE_UNMOUNT, Field, Guarantee, Hold, Kind, Named, Schema, Spec};
use crate::package::file::{At, Diagnostics, Keys};
use crate::package::problem::quoted;
use crate::package::{Claim, Millis, Prerequisite, uuid};

/// The keys of the kind.
pub static SCHEMA: Schema = Schema {
    word: "filesystem",
    whose: "a filesystem resource",
    about: "a filesystem, mounted on the owner",
    // Mounting may replay the journal, and unmounting flushes dirty data.
    timeout: Millis::from_secs(60),
    fields: &[
        Field::new(
            "device",
            "path below `/dev`",
            "required",
            "an earlier `drbd` or `lun`, a partition of a `lun` (`…-part1`), or a logical volume of an earlier `volume_group`",
        ),
        Field::new(
            "mount",
            "absolute path",
            "required",
            "mount point, created if missing; not a system directory (`/`, `/usr`, `/dev` …)",
        ),
        Field::new("type", "string", "required", "`ext4`, `xfs` …: a filesystem on a block device"),
        Field::new(
            "options",
            "list of strings",
            "none",
            "one mount option per string; fstab options (`defaults`, `_netdev`, `nofail` …) are refused",
        ),
        Field::new(
            "fsck",
            "true or false",
            "`false`",
            "run `fsck.TYPE -p` before mounting; uncorrected errors fail the start",
        )
        .live(),
        UNFENCED,
        FAILOVER_WITHOUT_FENCING,
        FORCE_UNMOUNT,
    ],
    has_processes: false,
    is_replicated: false,
    asks_itself: false,
    named,
};

/// A filesystem on a block device.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct FilesystemResource {
    pub device: String,
    /// The mount point, which is created if it is missing.
    pub mount: String,
    /// `ext4`, `xfs` …
    #[serde(rename = "type")]
    pub filesystem: String,
    /// One mount option per element.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub options: Vec<String>,
    /// Whether to run fsck before mounting.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub fsck: bool,
    /// The operator accepts that the filesystem is on none of the package's LUNs, so nothing blocks a former owner's
    /// writes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unfenced: bool,
}

/// Mount options whose values are never secret.
const HARMLESS_OPTIONS: [&str; 20] = [
    "commit",
    "credentials",
    "data",
    "dir_mode",
    "errors",
    "file_mode",
    "gid",
    "logbsize",
    "mode",
    "nconnect",
    "nfsvers",
    "port",
    "proto",
    "retrans",
    "rsize",
    "sec",
    "timeo",
    "uid",
    "vers",
    "wsize",
];

impl Spec for FilesystemResource {
    fn mask(&mut self) {
        for option in &mut self.options {
            // An element can hold several options.
            if let Some((name, value)) = option.split_once('=')
                && (!HARMLESS_OPTIONS.contains(&name) || value.contains('='))
            {
                *option = format!("{name}={}", super::MASK);
            }
        }
    }

    fn values(&self) -> Vec<(&'static str, Value)> {
        vec![
            ("device", self.device.as_str().into()),
            ("mount", self.mount.as_str().into()),
            ("type", self.filesystem.as_str().into()),
            ("options", self.options.clone().into()),
            ("fsck", self.fsck.into()),
            ("unfenced", self.unfenced.into()),
        ]
    }

    fn hold(&self) -> Hold<'_> {
        Hold::Mount(self)
    }

    fn claims(&self) -> Vec<Claim> {
        vec![Claim::Device(self.device.clone()), Claim::Mount(self.mount.clone())]
    }

    fn provides(&self, path: &str) -> bool {
        is_below(path, &self.mount)
    }

    fn needs(&self) -> Vec<(&'static str, Prerequisite)> {
        let unmounted = |path: &String| Prerequisite::Unmounted(path.clone());
        vec![
            ("device", Prerequisite::Device(self.device.clone())),
            ("device", unmounted(&self.device)),
            ("mount", unmounted(&self.mount)),
        ]
    }

    fn guarantee(&self, below: Option<Guarantee>) -> Guarantee {
        below.unwrap_or(Guarantee::Nothing)
    }
}

impl Kind {
    /// The UUID of a filesystem that is named by it and does not set `unfenced`.
    pub(in crate::package) fn fenced_uuid(&self) -> Option<&str> {
        match self {
            Self::Filesystem(it) if !it.unfenced => it.device.strip_prefix(uuid::DIRECTORY),
            _ => None,
        }
    }

    /// Replaces a filesystem's device by the one that was found for its UUID.
    pub(crate) fn set_device(&mut self, device: String) {
        if let Self::Filesystem(filesystem) = self {
            filesystem.device = device;
        }
    }
}

fn named<'t>(keys: &Keys<'t>) -> Named<'t> {
    Named { device: given(keys, "device"), mount: given(keys, "mount"), unfenced: unfenced(keys), ..Named::default() }
}

/// The maximum number of mount options.
pub(crate) const OPTIONS_MAX: usize = 32;
/// Longest option, in bytes.
pub(crate) const OPTION_MAX_BYTES: usize = 100;

const MOUNT: &str = "mount = \"/srv/x\"";
const TYPE: &str = "type = \"ext4\"";
const OPTIONS: &str = "options = [\"noatime\"]";
const TYPE_MAX_BYTES: usize = 32;
/// Types that do not name a filesystem on a block device.
const NOT_ON_A_DEVICE: &[&str] =
    &["auto", "bind", "cifs", "fuse", "nfs", "nfs4", "none", "overlay", "proc", "smb3", "swap", "sysfs", "tmpfs"];
/// System directories that a mount must not hide. Their subdirectories are allowed.
const SYSTEM_DIRECTORIES: &[&str] = &[
    "/bin", "/boot", "/etc", "/lib", "/lib64", "/root", "/run", "/sbin", "/tmp", "/usr", "/var", "/var/lib",
    "/var/log", "/var/run",
];
/// Trees of the kernel, system programs and pkgctl, in which nothing may be mounted.
const RESERVED_TREES: &[&str] = &[
    "/bin",
    "/dev",
    "/etc/pkgctl",
    "/lib",
    "/lib64",
    "/proc",
    "/run/pkgctl",
    "/sbin",
    "/sys",
    "/usr/bin",
    "/usr/lib",
    "/usr/lib64",
    "/usr/sbin",
    "/var/lib/pkgctl",
    "/var/log/pkgctl",
    "/var/run/pkgctl",
];
/// Options that are meant for fstab, or that change the kind of mount operation.
const REFUSED_OPTIONS: &[&str] = &[
    "_netdev",
    "auto",
    "bind",
    "defaults",
    "group",
    "loop",
    "move",
    "noauto",
    "nofail",
    "nouser",
    "owner",
    "private",
    "rbind",
    "remount",
    "rprivate",
    "rshared",
    "rslave",
    "shared",
    "slave",
    "unbindable",
    "user",
    "users",
];

/// Parses a filesystem resource. Problems go to `report`.
pub fn read(keys: &Keys<'_>, report: &mut Diagnostics) -> Option<FilesystemResource> {
    let by_uuid = given(keys, "device").and_then(|(_, device)| uuid::to_path(device));
    let device = by_uuid.filter(|path| path.len() <= PATH_MAX_BYTES).or_else(|| device(keys, report));
    let mount = keys.need_text("mount", MOUNT, report).and_then(|given| mount(&given, report));
    let filesystem = keys.need_text("type", TYPE, report).and_then(|given| filesystem(&given, report));
    let options = options(keys, report);
    let fsck = keys.truth("fsck", false, report);
    let unfenced = keys.truth("unfenced", false, report);
    Some(FilesystemResource { device: device?, mount: mount?, filesystem: filesystem?, options, fsck, unfenced })
}

/// Whether `path` is a system directory, which must not be used as a mount point.
pub(crate) fn is_systems_own(path: &str) -> bool {
    path == "/"
        || SYSTEM_DIRECTORIES.contains(&path)
        || RESERVED_TREES.iter().any(|directory| is_below(path, directory))
}

/// Whether `path` is `directory` or is inside it.
pub(crate) fn is_below(path: &str, directory: &str) -> bool {
    path.strip_prefix(directory.trim_end_matches('/')).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

pub(super) fn mount(given: &At<&str>, report: &mut Diagnostics) -> Option<String> {
    let path = *given.get_ref();
    if is_systems_own(path) {
        let what =
            format!("{} is a system directory: a mount there would hide files that the node needs", quoted(path));
        report.add(given.span(), what, format!("use a dedicated directory, for example {MOUNT}"));
        return None;
    }
    plain_path(given, report)
}

fn filesystem(given: &At<&str>, report: &mut Diagnostics) -> Option<String> {
    let word = *given.get_ref();
    let plain = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || matches!(b, b'_' | b'-' | b'.');
    let named = !word.is_empty() && word.len() <= TYPE_MAX_BYTES && word.bytes().all(plain);
    let what = if !named {
        format!("{} is not a valid filesystem type", quoted(word))
    } else if NOT_ON_A_DEVICE.contains(&word) {
        format!("{} is not the type of a filesystem on a block device", quoted(word))
    } else {
        return Some(word.to_owned());
    };
    let remedy = format!(
        "write the type that 'blkid' shows for the device, for example {TYPE}, or use kind \"network_mount\" or \"bind_mount\""
    );
    report.add(given.span(), what, remedy);
    None
}

pub(super) fn options(keys: &Keys<'_>, report: &mut Diagnostics) -> Vec<String> {
    let example = keys.get("options").and_then(|value| value.get_ref().as_str()).map(|line| {
        let options: Vec<&str> =
            line.split(',').map(str::trim).filter(|option| option_problem(option).is_none()).collect();
        format!("options = {}", Value::from(options))
    });
    let Some(given) = keys.texts("options", example.as_deref().unwrap_or(OPTIONS), report) else { return Vec::new() };
    if given.get_ref().len() > OPTIONS_MAX {
        let what = format!("{} mount options are listed; the maximum is {OPTIONS_MAX}", given.get_ref().len());
        report.add(given.span(), what, "list only options that differ from the filesystem's defaults");
    }
    for one in given.get_ref() {
        if let Some((what, remedy)) = option_problem(one.get_ref()) {
            report.add(one.span(), format!("{} {what}", quoted(one.get_ref())), remedy);
        }
    }
    given.get_ref().iter().map(|one| (*one.get_ref()).to_owned()).collect()
}

fn option_problem(option: &str) -> Option<(&'static str, String)> {
    let word = option.split('=').next().unwrap_or_default();
    if option.contains(',') {
        let words: Vec<String> = option.split(',').map(|w| format!("{:?}", w.trim())).collect();
        return Some(("is more than one option", format!("write {}", words.join(", "))));
    }
    if word.is_empty() || option.len() > OPTION_MAX_BYTES || option.chars().any(|c| c.is_whitespace() || c.is_control())
    {
        return Some(("is not a valid mount option", format!("write for example {OPTIONS}")));
    }
    if option.starts_with("user=") {
        return Some(("is ambiguous", "for CIFS, write username=NAME; otherwise remove it".to_owned()));
    }
    let is_allowed = !REFUSED_OPTIONS.contains(&word) && !word.starts_with("x-") && !word.starts_with("comment");
    (!is_allowed).then(|| ("is an option for fstab or mount(8), not for the filesystem", "remove it".to_owned()))
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_values_of_unknown_mount_options_are_masked() {
        let text = "name = 'p'\nnodes = ['n']\n[[resource]]\nkind = 'filesystem'\ndevice = '/dev/sdx'\nmount = '/srv/x'\n\
                    type = 'xfs'\nunfenced = true\noptions = ['noatime', 'uid=7', 'ecryptfs_sig=HIDDEN']";
        let shown = crate::package::to_toml(&crate::package::parse("p", text).unwrap().masked());
        assert!(shown.contains("noatime") && shown.contains("uid=7") && !shown.contains("HIDDEN"), "{shown}");
    }
}
