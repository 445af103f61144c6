//! A package has two parts, each with its own supervisor: the owner's resources and the every-node resources. This
//! module computes each part's duty (desired state).

use super::LocalPackages;
use super::runner::Runner;
use crate::agent::keeper::KeeperConnection;
use crate::agent::platform::Platform;
use crate::engine::lifecycle::supervisor::{Duty, Grounds, duty, duty_everywhere};
use crate::engine::model::state::PackageEntry;
use crate::engine::{NodeId, SessionId, State, Token, VoterTime};
use crate::keeper_protocol::Welcome;
use crate::package::{On, PackageName};
use crate::resource::Place;

/// Identifies either the owner's resources or the every-node resources of a package.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Part {
    pub(super) package: PackageName,
    pub(super) on: On,
}

impl Part {
    pub(super) fn new(package: &PackageName, on: On) -> Self {
        Self { package: package.clone(), on }
    }

    /// The part to which a place belongs.
    pub(super) fn of(place: &Place) -> Self {
        Self::new(&place.package, if place.is_leased() { On::Owner } else { On::EveryNode })
    }
}

/// The local facts on which duties depend.
pub(super) struct LocalFacts<'a> {
    me: NodeId,
    keeper: Option<&'a Welcome>,
    session: Option<SessionId>,
    is_leaving: bool,
    has_released_all: bool,
}

impl LocalFacts<'_> {
    fn grounds(&self, state: &State, entry: &PackageEntry, on: On) -> Option<Grounds> {
        // Nothing can run until a keeper has attached.
        self.keeper?;
        let grounds = match on {
            On::Owner => Grounds::of(state, self.me, self.session?, entry)?,
            On::EveryNode => Grounds::everywhere(state, self.me, entry)?,
        };
        Some(grounds.or_yields(self.release_reason(entry.name(), on, grounds.token).is_some()))
    }

    /// The duty from the log, changed to a release in two cases: the keeper is shutting down, or it has recorded the
    /// token as released for a previous agent that exited before committing the release (rule 20).
    pub(super) fn duty(&self, state: &State, entry: &PackageEntry, on: On) -> Duty {
        let duty = match on {
            On::Owner => self.session.map_or(Duty::None, |session| duty(state, self.me, session, entry)),
            On::EveryNode => duty_everywhere(state, self.me, entry),
        };
        let Duty::Own { token, session, definition, is_in_maintenance } = duty else { return duty };
        match self.release_reason(&definition.name, on, token) {
            Some(why) => Duty::Yield { token, session, definition, why: why.to_owned() },
            None => Duty::Own { token, session, definition, is_in_maintenance },
        }
    }

    fn release_reason(&self, package: &PackageName, on: On, token: Token) -> Option<&'static str> {
        let shutdown_reason = self.is_leaving.then_some("this node's keeper is shutting down");
        match on {
            On::Owner => shutdown_reason.or_else(|| {
                let released = self.keeper?.released.get(package)?;
                (token <= *released).then_some("the node had already begun to release the package")
            }),
            // Every-node resources stop last, because clients of the owned resources rely on them.
            On::EveryNode if self.has_released_all => shutdown_reason,
            On::EveryNode => None,
        }
    }
}

impl<P: Platform> LocalPackages<P> {
    pub(super) fn local_facts<'a>(&self, keeper: &'a KeeperConnection<P>) -> LocalFacts<'a> {
        LocalFacts {
            me: self.cx.me,
            keeper: keeper.last_known(),
            session: keeper.session(),
            is_leaving: keeper.is_leaving(),
            has_released_all: self.has_released_all,
        }
    }

    /// The last release of a shutdown changes the duties of all every-node resources. A late assignment does not change
    /// them back, because it is released without a start.
    pub(super) fn track_shutdown(&mut self, keeper: &KeeperConnection<P>) {
        let is_released = |(part, runner): (&Part, &Runner)| part.on != On::Owner || runner.is_finished();
        let has_released_all = keeper.is_leaving() && (self.has_released_all || self.runners.iter().all(is_released));
        if std::mem::replace(&mut self.has_released_all, has_released_all) != has_released_all {
            self.cx.schedule().mark_all();
        }
    }

    /// Gives a supervisor its duty, if that has changed.
    pub(super) fn update_duty(&mut self, part: &Part, now: VoterTime, keeper: &KeeperConnection<P>) {
        let facts = self.local_facts(keeper);
        let given = self.runners.get(part).and_then(|runner| runner.grounds);
        let news = self.cx.read(|state| {
            let entry = state.packages.get(&part.package);
            let grounds = entry.and_then(|entry| facts.grounds(state, entry, part.on));
            // Every-node resources need no release, so there is nothing to do if they are already stopped.
            let is_stopped = part.on == On::EveryNode && given.is_none() && grounds.is_some_and(Grounds::yields);
            let duty = || entry.map_or(Duty::None, |entry| facts.duty(state, entry, part.on));
            (grounds != given && !is_stopped).then(|| (grounds, duty()))
        });
        let Some((grounds, duty)) = news else { return };
        self.cx.schedule().audit(&(part, grounds));
        let was_handed_over =
            part.on == On::Owner && matches!(duty, Duty::Own { .. }) && self.handovers.take(&part.package, now);
        self.runners.entry(part.clone()).or_default().set_duty(duty, grounds, was_handed_over, now);
    }
}
