//! The keys `validate` and `update_watch` of the kinds with processes.
//!
//! They wrap the kind's settings, because a new field in those public structs would break the programs that construct them.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use toml::Value;

use super::spec::mask_arguments;
use super::{Field, Guarantee, Hold, Kind, Spec, program};
use crate::package::file::{Diagnostics, Keys};
use crate::package::{Claim, Millis, Resource, Thing};

pub(super) const VALIDATE: Field = Field::new(
    "validate",
    "list of strings",
    "none",
    "a command that [tests the configuration](../guides/readiness.md) on every listed node",
)
.live();
pub(super) const UPDATE_WATCH: Field = Field::new(
    "update_watch",
    "duration, 1 s to 1 h",
    "`\"10s\"`",
    "an update is rolled back if the resource fails this soon after its start",
)
.live();

const WATCH_DEFAULT: Millis = Millis::from_secs(10);

/// Defaults are omitted, so that earlier releases can read the resource.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Verification {
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub validate: Vec<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    update_watch: Option<Millis>,
}

/// The settings of another kind, with `validate` or `update_watch`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Verified {
    pub(super) inner: Box<Kind>,
    pub(super) keys: Verification,
}

impl Kind {
    pub(super) fn with_verification(self, keys: Verification) -> Self {
        if self.schema().has_processes && keys != Verification::default() {
            Self::Verified(Verified { inner: Box::new(self), keys })
        } else {
            self
        }
    }

    pub(crate) fn verification(&self) -> Option<&Verification> {
        if let Self::Verified(verified) = self.without_options() { Some(&verified.keys) } else { None }
    }
}

impl Resource {
    /// How long the resource must stay up after an update has started it.
    pub(crate) fn update_watch(&self) -> Duration {
        let configured = self.kind.verification().and_then(|keys| keys.update_watch);
        let can_crash = self.kind.schema().has_processes || self.is_replicated();
        if can_crash { configured.unwrap_or(WATCH_DEFAULT).duration() } else { Duration::ZERO }
    }
}

impl Spec for Verified {
    fn values(&self) -> Vec<(&'static str, Value)> {
        let Verification { validate, update_watch } = &self.keys;
        let mut values = self.inner.spec().values();
        values.extend((!validate.is_empty()).then(|| (VALIDATE.key, validate.clone().into())));
        values.extend(update_watch.map(|time| (UPDATE_WATCH.key, time.to_string().into())));
        values
    }

    fn hold(&self) -> Hold<'_> {
        self.inner.hold()
    }

    fn claims(&self) -> Vec<Claim> {
        self.inner.spec().claims()
    }

    fn guarantee(&self, below: Option<Guarantee>) -> Guarantee {
        self.inner.spec().guarantee(below)
    }

    fn needs(&self) -> Vec<(&'static str, Thing)> {
        self.inner.spec().needs()
    }

    fn mask(&mut self) {
        mask_arguments(&mut self.keys.validate);
        self.inner.mask();
    }

    fn passed_on(&self) -> Vec<&str> {
        self.inner.spec().passed_on().into_iter().chain(self.keys.validate.iter().map(String::as_str)).collect()
    }
}

pub(super) fn read(keys: &Keys<'_>, report: &mut Diagnostics) -> Verification {
    let given = keys.texts(VALIDATE.key, "validate = [\"/usr/sbin/nginx\", \"-t\"]", report);
    let words = given.as_ref().map_or(&[][..], |words| words.get_ref());
    if let Some(program) = words.first() {
        program::absolute(program, "command", report);
    }
    let watch = keys.duration(UPDATE_WATCH.key, WATCH_DEFAULT, Millis::from_secs(1)..=Millis::from_secs(3600), report);
    Verification {
        validate: words.iter().map(|word| (*word.get_ref()).to_owned()).collect(),
        update_watch: Some(watch).filter(|watch| *watch != WATCH_DEFAULT),
    }
}
