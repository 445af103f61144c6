//! Rewrites paths and options that mount(8) accepts in the form that a package file requires.

/// Options that only restate the default or matter in fstab.
const NEEDLESS: [&str; 8] = ["", "_netdev", "auto", "defaults", "noauto", "nofail", "nouser", "rw"];

/// An absolute path without `.` components and without doubled or trailing slashes. `..` stays, because of symbolic links.
pub fn path(given: &str) -> String {
    if !given.starts_with('/') {
        return given.to_owned();
    }
    let components: Vec<&str> = given.split('/').filter(|component| !matches!(*component, "" | ".")).collect();
    format!("/{}", components.join("/"))
}

/// The path of a device that may be named by its UUID or label.
pub fn device(given: &str) -> String {
    for (start, directory) in [
        ("UUID=", "by-uuid"),
        ("-U", "by-uuid"),
        ("LABEL=", "by-label"),
        ("-L", "by-label"),
        ("PARTUUID=", "by-partuuid"),
        ("PARTLABEL=", "by-partlabel"),
    ] {
        if let Some(name) = given.strip_prefix(start) {
            return format!("/dev/disk/{directory}/{}", name.trim().trim_matches('"'));
        }
    }
    path(given)
}

/// The name of a volume group that may be given as its directory.
pub(crate) fn volume_group(given: &str) -> String {
    path(given).trim_start_matches("/dev/").to_owned()
}

/// The options in a comma-separated list that affect the mount.
pub fn options(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim).filter(|option| !NEEDLESS.contains(option) && !option.starts_with("x-systemd."))
}
