//! Kind `bind_mount`: a directory of one of the package's filesystems, mounted at a second place.

use serde::{Deserialize, Serialize};
use toml::Value;

use super::lun::plain_path;
use super::schema::given;
use super::{FORCE_UNMOUNT, Field, FilesystemResource, Guarantee, Hold, Named, Schema, Spec, filesystem};
use crate::package::file::{Diagnostics, Keys};
use crate::package::{Claim, Millis, Prerequisite};

pub(super) static SCHEMA: Schema = Schema {
    word: "bind_mount",
    whose: "a bind_mount resource",
    about: "a directory of an earlier filesystem, mounted at a second place",
    timeout: Millis::from_secs(60),
    fields: &[
        Field::new("source", "absolute path", "required", "an existing directory on an earlier `filesystem`"),
        Field::new("mount", "absolute path", "required", "mount point, created if missing; not a system directory"),
        FORCE_UNMOUNT,
    ],
    has_processes: false,
    is_replicated: false,
    asks_itself: false,
    named: |keys| Named { mount: given(keys, "mount"), ..Named::default() },
};

/// The type that marks a mount as a bind mount. Kind `filesystem` refuses it.
const BIND: &str = "bind";

/// A bind mount. The keeper treats it as a filesystem whose device is the source directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Stored", into = "Stored")]
pub struct BindMountResource(FilesystemResource);

#[derive(Serialize, Deserialize)]
struct Stored {
    source: String,
    mount: String,
}

impl From<Stored> for BindMountResource {
    fn from(Stored { source, mount }: Stored) -> Self {
        let filesystem = BIND.to_owned();
        Self(FilesystemResource {
            device: source,
            mount,
            filesystem,
            options: Vec::new(),
            fsck: false,
            unfenced: false,
        })
    }
}

impl From<BindMountResource> for Stored {
    fn from(BindMountResource(bind): BindMountResource) -> Self {
        Self { source: bind.device, mount: bind.mount }
    }
}

impl FilesystemResource {
    pub(crate) fn is_bind(&self) -> bool {
        self.filesystem == BIND
    }
}

impl<'s> Hold<'s> {
    /// The source directory, if it is a bind mount.
    pub(crate) fn bind_source(self) -> Option<&'s str> {
        if matches!(self, Hold::Mount(mount) if mount.is_bind()) { self.device() } else { None }
    }
}

impl Spec for BindMountResource {
    fn values(&self) -> Vec<(&'static str, Value)> {
        vec![("source", self.0.device.as_str().into()), ("mount", self.0.mount.as_str().into())]
    }

    fn hold(&self) -> Hold<'_> {
        Hold::Mount(&self.0)
    }

    fn claims(&self) -> Vec<Claim> {
        vec![Claim::Mount(self.0.mount.clone())]
    }

    fn provides(&self, path: &str) -> bool {
        self.0.provides(path)
    }

    fn needs(&self) -> Vec<(&'static str, Prerequisite)> {
        vec![("mount", Prerequisite::Unmounted(self.0.mount.clone()))]
    }

    fn guarantee(&self, below: Option<Guarantee>) -> Guarantee {
        self.0.guarantee(below)
    }
}

pub(super) fn read(keys: &Keys<'_>, report: &mut Diagnostics) -> Option<BindMountResource> {
    let source =
        keys.need_text("source", "source = \"/srv/db/log\"", report).and_then(|given| plain_path(&given, report));
    let mount = keys.need_text("mount", "mount = \"/var/log/db\"", report);
    let mount = mount.and_then(|given| filesystem::mount(&given, report));
    Some(Stored { source: source?, mount: mount? }.into())
}
