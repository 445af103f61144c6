//! The key `force_unmount` of the kinds that mount something.
//!
//! It wraps the kind's settings, because a new field in those public structs would break the programs that construct them.

use toml::Value;

use super::{Field, Guarantee, Hold, Kind, Spec};
use crate::package::{Claim, Thing};

pub(super) const FORCE_UNMOUNT: Field = Field::new(
    "force_unmount",
    "true or false",
    "`false`",
    "terminate processes that [keep the mount busy](#busy-mounts)",
);

/// The settings of a mount, with `force_unmount = true`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ForceUnmount(pub(super) Box<Kind>);

impl Kind {
    pub(super) fn force_unmount_if(self, is_set: bool) -> Self {
        if is_set && self.schema().has(FORCE_UNMOUNT.key) {
            Self::ForceUnmount(ForceUnmount(Box::new(self)))
        } else {
            self
        }
    }

    pub(crate) fn forces_unmount(&self) -> bool {
        matches!(self.without_options(), Self::ForceUnmount(_))
    }
}

impl Spec for ForceUnmount {
    fn values(&self) -> Vec<(&'static str, Value)> {
        let mut values = self.0.spec().values();
        values.push((FORCE_UNMOUNT.key, true.into()));
        values
    }

    fn hold(&self) -> Hold<'_> {
        self.0.hold()
    }

    fn claims(&self) -> Vec<Claim> {
        self.0.spec().claims()
    }

    fn provides(&self, device: &str) -> bool {
        self.0.spec().provides(device)
    }

    fn guarantee(&self, below: Option<Guarantee>) -> Guarantee {
        self.0.spec().guarantee(below)
    }

    fn needs(&self) -> Vec<(&'static str, Thing)> {
        self.0.spec().needs()
    }

    fn mask(&mut self) {
        self.0.mask();
    }
}

#[cfg(test)]
mod tests {
    use crate::package::text::to_toml;
    use crate::package::{Package, parse};

    #[test]
    fn every_mount_keeps_the_key_in_storage_and_in_its_file() {
        let text = include_str!("all.toml").replace("\nmount = ", "\nforce_unmount = true\nmount = ");
        let package = parse("all.toml", &text).unwrap();
        assert_eq!(package.resources.iter().filter(|resource| resource.kind.forces_unmount()).count(), 3);
        assert_eq!(parse("all.toml", &to_toml(&package)).unwrap(), package);
        assert_eq!(serde_json::from_value::<Package>(serde_json::to_value(&package).unwrap()).unwrap(), package);
    }
}
