//! Gives up root for the user of a database.

use std::fs;

use anyhow::Result;
use nix::errno::Errno;
use nix::sched::{CloneFlags, unshare};
use nix::sys::stat::{Mode, umask};
use nix::unistd::{Gid, Uid, setgid, setgroups, setuid};

use crate::resource::Credentials;

/// Must be called while the process has one thread.
pub(super) fn become_user(credentials: &Credentials) -> Result<()> {
    umask(Mode::S_IRWXG | Mode::S_IRWXO);
    let uid = credentials.uid;
    let gid = credentials.gid;
    match setgid(Gid::from_raw(gid)) {
        // A user namespace that maps only root, as in the demo. PostgreSQL refuses to run as root.
        Err(Errno::EINVAL) => {
            unshare(CloneFlags::CLONE_NEWUSER)?;
            let maps = [
                ("setgroups", "deny".to_owned()),
                ("uid_map", format!("{uid} 0 1")),
                ("gid_map", format!("{gid} 0 1")),
            ];
            Ok(maps.into_iter().try_for_each(|(file, text)| fs::write(format!("/proc/self/{file}"), text))?)
        }
        result => {
            result?;
            setgroups(&credentials.groups.iter().copied().map(Gid::from_raw).collect::<Vec<_>>())?;
            setuid(Uid::from_raw(uid))?;
            // Otherwise /proc/self would belong to root.
            Ok(nix::sys::prctl::set_dumpable(true)?)
        }
    }
}
