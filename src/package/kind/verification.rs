//! The keys `validate` and `update_watch` of the kinds with processes.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use toml::Value;

use super::{Field, program};
use crate::package::file::{Diagnostics, Keys};
use crate::package::{Millis, Resource};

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

/// Defaults are omitted, so that the previous release can read the resource.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Verification {
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub validate: Vec<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    update_watch: Option<Millis>,
}

impl Resource {
    /// How long the resource must stay up after an update has started it.
    pub(crate) fn update_watch(&self) -> Duration {
        let configured = self.options.verification.update_watch;
        let can_crash = self.kind.schema().has_processes || self.is_replicated();
        if can_crash { configured.unwrap_or(WATCH_DEFAULT).duration() } else { Duration::ZERO }
    }
}

impl Verification {
    pub(super) fn values(&self) -> Vec<(&'static str, Value)> {
        let Self { validate, update_watch } = self;
        let mut values = Vec::new();
        values.extend((!validate.is_empty()).then(|| (VALIDATE.key, validate.clone().into())));
        values.extend(update_watch.map(|time| (UPDATE_WATCH.key, time.to_string().into())));
        values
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
