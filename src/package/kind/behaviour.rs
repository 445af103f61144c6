//! How a resource behaves: as its kind's [`Spec`](super::Spec) says, adjusted by its options.

use toml::Value;

use super::hooks::HOOKS;
use super::{Announce, Guarantee, Hold, Hook, Kind, Replicated, Steering, mask_arguments};
use crate::package::{Claim, Prerequisite, Resource};

impl Resource {
    /// The mechanism that runs the resource.
    pub fn hold(&self) -> Hold<'_> {
        if let Some(program) = &self.options.internal_program {
            return Hold::Program(program);
        }
        match (&self.kind, self.options.replication) {
            (Kind::Script(script), Some(mode)) => Hold::Replica(Replicated::Script(script, mode)),
            (Kind::Ocf(agent), Some(_)) => Hold::Replica(Replicated::Agent(agent)),
            (kind, _) => kind.spec().hold(),
        }
    }

    /// The keys and values for a package file that depend on the kind.
    pub fn values(&self) -> Vec<(&'static str, Value)> {
        let mut values = self.kind.spec().values();
        if let Some(hooks) = self.hooks() {
            values.retain(|(key, _)| *key != "script");
            values.insert(0, (HOOKS.key, Value::Array(hooks.iter().map(Hook::value).collect())));
        }
        values.extend(self.options.values());
        values
    }

    /// The objects that no other package may use.
    pub(crate) fn claims(&self) -> Vec<Claim> {
        let mut claims = self.kind.spec().claims();
        claims.extend(self.options.ip.routes.iter().map(|route| Claim::Route(route.to)));
        claims.extend(self.options.source_for.iter().copied().map(Claim::Source));
        claims
    }

    /// Whether the resource provides this device or path.
    pub(crate) fn provides(&self, device: &str) -> bool {
        self.kind.spec().provides(device)
    }

    /// The guarantee, given that of the resource that provides its device. `Package::guarantee` finds that one.
    pub(in crate::package) fn own_guarantee(&self, below: Option<Guarantee>) -> Guarantee {
        if self.options.harmless {
            Guarantee::Harmless
        } else if self.options.unfenced || self.hooks().is_some() {
            Guarantee::Nothing
        } else {
            self.kind.spec().guarantee(below)
        }
    }

    /// The requirements on each node, with the key that specifies each. Those of hooks depend on the node.
    pub(crate) fn needs(&self) -> Vec<(&'static str, Prerequisite)> {
        let mut needs = if self.hooks().is_some() { Vec::new() } else { self.kind.spec().needs() };
        if self.options.ip.announce == Announce::Route {
            needs.push(("announce", Prerequisite::Tun));
        }
        needs
    }

    /// Replaces the settings and options that may be secrets with [`MASK`](super::MASK).
    pub(in crate::package) fn mask_settings(&mut self) {
        self.kind.spec_mut().mask();
        mask_arguments(&mut self.options.verification.validate);
        for hook in &mut self.options.hooks {
            mask_arguments(&mut hook.command);
        }
    }

    /// The strings that are passed verbatim to programs.
    pub(crate) fn passed_on(&self) -> Vec<&str> {
        let mut words = self.kind.spec().passed_on();
        words.extend(self.options.hooks.iter().flat_map(|hook| &hook.command).map(String::as_str));
        words.extend(self.options.verification.validate.iter().map(String::as_str));
        words
    }

    /// How the resource directs clients to the owner, if that is its only function.
    pub(crate) fn steering(&self) -> Option<Steering<'_>> {
        if self.is_route_holder() { Some(Steering::Advertisement) } else { self.kind.spec().steering() }
    }

    /// Whether a running resource can change from these settings to `other` without a restart.
    pub(crate) fn runs_alike(&self, other: &Self) -> bool {
        let lasting = |resource: &Self| {
            let live = |key: &str| resource.kind.schema().fields.iter().any(|field| field.key == key && field.is_live);
            resource.values().into_iter().filter(|(key, _)| !live(key)).collect::<Vec<_>>()
        };
        // `unfenced` is live, but only a new mount verifies where a UUID is.
        self.kind.word() == other.kind.word()
            && lasting(self) == lasting(other)
            && self.kind.fenced_uuid() == other.kind.fenced_uuid()
    }
}
