//! `unfenced = true` on a kind with processes: the operator accepts that the service can outlive the lease.
//!
//! It wraps the kind's settings, because a new field in those public structs would break the programs that construct them.

use serde::{Deserialize, Serialize};
use toml::Value;

use super::options::Options;
use super::verification::Verification;
use super::{Field, Guarantee, Hold, Hook, IpOptions, Kind, ReplicationMode, Spec};
use crate::package::{Claim, Thing};

pub(super) const UNFENCED: Field = Field::new(
    "unfenced",
    "true or false",
    "`false`",
    "accept that the service can outlive the lease; its guarantee is `none`",
);

/// The settings of another kind, with guarantee `none`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unfenced(pub(super) Box<Kind>);

impl Kind {
    /// Applies the `unfenced` key. Storage kinds keep it in their own settings.
    pub(crate) fn unfenced_if(self, unfenced: bool) -> Self {
        if unfenced && self.schema().has_processes { Self::Unfenced(Unfenced(Box::new(self))) } else { self }
    }
}

impl Spec for Unfenced {
    fn values(&self) -> Vec<(&'static str, Value)> {
        let mut values = self.0.spec().values();
        values.push((UNFENCED.key, true.into()));
        values
    }

    fn hold(&self) -> Hold<'_> {
        self.0.hold()
    }

    fn claims(&self) -> Vec<Claim> {
        self.0.spec().claims()
    }

    fn guarantee(&self, _below: Option<Guarantee>) -> Guarantee {
        Guarantee::Nothing
    }

    fn needs(&self) -> Vec<(&'static str, Thing)> {
        self.0.spec().needs()
    }

    fn mask(&mut self) {
        self.0.mask();
    }

    fn passed_on(&self) -> Vec<&str> {
        self.0.spec().passed_on()
    }
}

/// The keys that wrap a kind. They are omitted by default, so that earlier releases can read the resource.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Flag {
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unfenced: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replication: Option<ReplicationMode>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub persistent: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub force_unmount: bool,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub hooks: Vec<Hook>,
    #[serde(flatten)]
    pub ip: IpOptions,
    #[serde(flatten)]
    pub verification: Verification,
    #[serde(flatten)]
    pub options: Options,
}

impl Flag {
    pub(super) fn apply(self, kind: Kind) -> Kind {
        kind.with_ip_options(self.ip)
            .with_hooks(self.hooks)
            .promotable_if(self.replication, self.persistent)
            .force_unmount_if(self.force_unmount)
            .unfenced_if(self.unfenced)
            .with_verification(self.verification)
            .with_options(self.options)
    }
}

#[cfg(test)]
mod tests {
    use crate::package::{Resource, parse};

    #[test]
    fn the_key_is_serialized_beside_the_settings_of_every_kind_that_has_it() {
        for resource in parse("all.toml", include_str!("all.toml")).unwrap().resources {
            let mut json = serde_json::to_value(&resource).unwrap();
            if resource.kind.schema().has("unfenced") {
                json["unfenced"] = true.into();
            }
            let read: Resource = serde_json::from_value(json.clone()).unwrap();
            assert_eq!(read.is_unfenced(), resource.kind.schema().has_processes);
            assert_eq!(serde_json::to_value(&read).unwrap(), json);
        }
    }
}
