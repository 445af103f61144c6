//! Modes and owners. Owners travel by name, because a user often has another number on each node.

use std::fs::{File, Metadata, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};

use nix::unistd::{Gid, Group, Uid, User};

use crate::engine::reporting::drift::sync::Access;

const MODE_BITS: u32 = 0o7777;

/// An [`Access`] in this node's numbers.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct LocalAccess {
    mode: u32,
    user: u32,
    group: u32,
}

impl LocalAccess {
    pub(super) fn of(metadata: &Metadata) -> Self {
        Self { mode: metadata.mode() & MODE_BITS, user: metadata.uid(), group: metadata.gid() }
    }

    pub(super) fn look_up(Access { mode, user, group }: &Access) -> io::Result<Self> {
        let missing =
            |kind: &str, name: &str| io::Error::other(format!("the {kind} '{name}' does not exist; create it"));
        let user = match User::from_name(user)? {
            Some(found) => found.uid.as_raw(),
            None => user.parse().map_err(|_| missing("user", user))?,
        };
        let group = match Group::from_name(group)? {
            Some(found) => found.gid.as_raw(),
            None => group.parse().map_err(|_| missing("group", group))?,
        };
        Ok(Self { mode: *mode, user, group })
    }

    pub(super) fn by_name(self) -> io::Result<Access> {
        let user = User::from_uid(Uid::from_raw(self.user))?.map_or(self.user.to_string(), |user| user.name);
        let group = Group::from_gid(Gid::from_raw(self.group))?.map_or(self.group.to_string(), |group| group.name);
        Ok(Access { mode: self.mode, user, group })
    }

    pub(super) fn apply(self, file: &File) -> io::Result<()> {
        // A change of the owner clears the setuid bit, so it comes first.
        fchown(file, Some(self.user), Some(self.group))?;
        file.set_permissions(Permissions::from_mode(self.mode))
    }
}
