//! What a cluster backup holds besides keys, and the commands that restore it (docs/guides/backup.md).
//!
//! A token is a log index plus [`State::token_offset`]. A new cluster's log starts again at zero, so a restore first raises
//! the offset beyond every token that the old cluster can have issued.

use std::collections::{BTreeMap, BTreeSet};

use itertools::Itertools;
use serde::{Deserialize, Serialize};

use crate::engine::access::credentials::CredentialChange;
use crate::engine::membership::fence::{FenceDevice, LeveledDevice};
use crate::engine::membership::standalone::INDEX_GAP;
use crate::engine::model::command::Entry;
use crate::engine::{ClusterId, Command, Level, LogIndex, NodeId, Profile, State, Token, WallMillis, apply};
use crate::package::{NodeName, Package, PackageName};

/// How far the old cluster's tokens may have risen after the backup: three `force-standalone`, and 2^32 log entries.
const TOKEN_MARGIN: u64 = 4 * INDEX_GAP;
/// The largest bound for restored tokens. It leaves 2^35 of the 2^39 tokens that fit into a reservation key.
const TOKEN_BOUND_MAX: Token = Token(120 * INDEX_GAP);

/// The configuration of a cluster at one log index.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Settings {
    pub cluster: ClusterId,
    pub level: Level,
    pub profile: Profile,
    /// No larger token had been issued.
    pub token: Token,
    /// Only nodes that have settings.
    pub nodes: BTreeMap<NodeName, NodeSettings>,
    pub packages: Vec<Package>,
    /// The fingerprints of the shared secrets that CA rotations have retired.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub retired_secrets: BTreeSet<String>,
}

/// What the cluster stores about one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NodeSettings {
    pub fence: Option<FenceDevice>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub added_fences: Vec<LeveledDevice>,
    pub capacities: BTreeMap<String, u32>,
    /// Drained without a time limit.
    pub drained: bool,
}

/// What a restore does. Items are named as in `package web`.
#[derive(Debug, Default)]
pub(crate) struct RestorePlan {
    pub commands: Vec<Command>,
    /// Items that the commands add.
    pub added: Vec<String>,
    /// Items that the cluster has with other content; they are left as they are.
    pub different: Vec<String>,
    /// Every token issued after the commands is larger.
    pub tokens_above: Token,
    /// Items that are skipped because nodes are missing.
    pub warnings: Vec<String>,
}

impl State {
    /// The token of an ownership that the entry at `index` grants.
    pub(crate) fn token_at(&self, index: LogIndex) -> Token {
        Token(index.0.saturating_add(self.token_offset.unwrap_or_default()))
    }
}

impl Token {
    /// Whether a later entry than `index` issued this token, for clients that do not know the offset. The offset is a
    /// multiple of [`INDEX_GAP`], so the answer is exact if the two entries are less than half of that apart.
    pub(crate) fn is_issued_after(self, index: LogIndex) -> bool {
        self.0.checked_sub(index.0).is_some_and(|ahead| (1..INDEX_GAP / 2).contains(&(ahead % INDEX_GAP)))
    }
}

/// The smallest offset with which every token exceeds `above`.
pub(in crate::engine) fn offset_above(above: Token) -> Result<u64, String> {
    if above > TOKEN_BOUND_MAX {
        return Err(format!(
            "cannot raise fencing tokens above {above}: they would not fit into a LUN reservation key (the limit is \
             {TOKEN_BOUND_MAX})"
        ));
    }
    Ok((above.0 / INDEX_GAP + 1) * INDEX_GAP)
}

impl Settings {
    /// The settings in `state`; none before the cluster is created.
    pub(crate) fn of(state: &State) -> Option<Self> {
        let cluster = state.cluster.as_ref()?;
        let nodes = state.nodes.iter().map(|(id, node)| (node.name.clone(), NodeSettings::of(state, *id)));
        Some(Self {
            cluster: cluster.id,
            level: state.level,
            profile: cluster.profile,
            token: state.token_at(state.applied),
            nodes: nodes.filter(|(_, settings)| *settings != NodeSettings::default()).collect(),
            packages: state.packages.values().map(|entry| entry.definition.clone()).collect(),
            retired_secrets: state.credentials.retired_secrets.clone(),
        })
    }

    /// Plans adding what `state` lacks, and verifies on a copy that every command is accepted. `tokens_above` is a further
    /// bound from the operator. With `skip_missing`, missing nodes and the packages that need them are left out.
    pub(crate) fn restore(
        &self,
        state: &State,
        tokens_above: Token,
        skip_missing: bool,
    ) -> Result<RestorePlan, String> {
        let mut plan = RestorePlan { tokens_above: state.token_at(state.applied), ..RestorePlan::default() };
        let missing = self.missing_nodes(state);
        if let Some(names) = &missing {
            // A cluster lacks a node of its own backup only by an operator's decision. A new one may still be incomplete.
            if !skip_missing && !self.is_from(state) {
                return Err(missing_nodes_error(names));
            }
            plan.warnings.push(format!("nodes that are not in this cluster are left out of the restore: {names}"));
        }
        let is_same_log =
            state.cluster.as_ref().is_some_and(|own| own.id == self.cluster) && plan.tokens_above >= self.token;
        let old = if is_same_log { self.token } else { Token(self.token.0.saturating_add(TOKEN_MARGIN)) };
        let above = old.max(tokens_above);
        // First, so that an interrupted restore leaves no package that could start with a low token.
        if above > plan.tokens_above {
            plan.commands.push(Command::RaiseTokens { above });
            plan.tokens_above = above;
        }
        self.retire_secrets(state, &mut plan);
        for (node, settings) in &self.nodes {
            settings.restore(state, node, &mut plan);
        }
        for package in self.in_dependency_order() {
            let item = format!("package {}", package.name);
            let mut definition = package.clone();
            definition.nodes.retain(|node| package.constraints.all_nodes || state.node_named(node).is_some());
            match state.packages.get(&package.name) {
                None => plan.add(item, Command::DefinePackage { definition, replaces: None }),
                Some(entry) if entry.definition == state.with_members(package) || entry.definition == definition => {}
                Some(_) => plan.different.push(item),
            }
        }
        let level = plan.commands.iter().map(Command::level).fold(self.level, Level::max);
        if level > state.level {
            return Err(format!("restoring this backup requires {} or later on every node", level.release()));
        }
        plan.rehearse(state, skip_missing && missing.is_some()).map_err(|why| match &missing {
            Some(names) if !skip_missing => format!("{why}; {}", missing_nodes_error(names)),
            Some(_) | None => why,
        })?;
        Ok(plan)
    }

    /// The machines of a new cluster may still have a secret that the old one has retired.
    fn retire_secrets(&self, state: &State, plan: &mut RestorePlan) {
        if self.retired_secrets.is_subset(&state.credentials.retired_secrets) {
            return;
        }
        let command =
            Command::ChangeCredentials(CredentialChange::RetireSecrets { secrets: self.retired_secrets.clone() });
        if command.level() <= state.level {
            plan.add("list of retired shared secrets".to_owned(), command);
        } else {
            plan.warnings.push(
                "this cluster's level is too low to refuse the shared secrets that the old one has retired; run `pkgctl \
                 cluster secret --renew` and copy the file to every node"
                    .to_owned(),
            );
        }
    }

    /// Whether the backup is of this cluster, or of the one that it left by `force-standalone`.
    fn is_from(&self, state: &State) -> bool {
        state.cluster.as_ref().is_some_and(|own| own.id == self.cluster)
            || state.standalone.as_ref().is_some_and(|standalone| standalone.from == self.cluster)
    }

    /// Lists the nodes that the backup names and the cluster lacks.
    fn missing_nodes(&self, state: &State) -> Option<String> {
        let listed = self.packages.iter().filter(|package| !package.constraints.all_nodes).flat_map(|p| &p.nodes);
        let missing = listed.chain(self.nodes.keys()).filter(|name| state.node_named(name).is_none());
        let missing: BTreeSet<&str> = missing.map(NodeName::as_str).collect();
        (!missing.is_empty()).then(|| missing.iter().join(", "))
    }

    /// Every package after those that it depends on. Packages in a cycle come last, where `apply` rejects them.
    fn in_dependency_order(&self) -> Vec<&Package> {
        let mut ordered = Vec::new();
        let mut waiting = self.packages.iter().collect::<Vec<_>>();
        loop {
            let names: BTreeSet<&PackageName> = waiting.iter().map(|package| &package.name).collect();
            let (ready, rest): (Vec<&Package>, Vec<&Package>) =
                waiting.iter().partition(|package| package.constraints.bases().all(|base| !names.contains(base)));
            if ready.is_empty() {
                return [ordered, rest].concat();
            }
            ordered.extend(ready);
            waiting = rest;
        }
    }
}

impl NodeSettings {
    fn of(state: &State, node: NodeId) -> Self {
        Self {
            fence: state.first_fence_device(node).cloned(),
            added_fences: state.added_fence_devices.get(&node).cloned().unwrap_or_default(),
            capacities: state.capacities.get(&node).cloned().unwrap_or_default(),
            drained: state.drained.get(&node).is_some_and(|drain| drain.until.is_none()),
        }
    }

    fn restore(&self, state: &State, node: &NodeName, plan: &mut RestorePlan) {
        let Some(now) = state.node_named(node).map(|id| Self::of(state, id)) else { return };
        if self.fence != now.fence
            && let Some(device) = self.fence.clone()
        {
            let item = format!("fence device of {node}");
            match now.fence {
                None => plan.add(item, Command::SetFence { node: node.clone(), device }),
                Some(_) => plan.different.push(item),
            }
        }
        // An interrupted restore leaves some of the devices, and must add the rest.
        if now.fence.is_none() || now.fence == self.fence {
            for (index, added) in self.added_fences.iter().enumerate() {
                let item = format!("fence device {} of {node}", index + 2);
                match now.added_fences.iter().find(|known| known.is_same_device(added)) {
                    None => plan.add(item, Command::AddFence { node: node.clone(), added: added.clone() }),
                    Some(known) if known != added => plan.different.push(item),
                    Some(_) => {}
                }
            }
        }
        if !self.capacities.is_empty() && self.capacities != now.capacities {
            let item = format!("capacities of {node}");
            let capacities = self.capacities.iter().map(|(name, count)| (name.clone(), Some(*count))).collect();
            if now.capacities.is_empty() {
                plan.add(item, Command::SetCapacities { node: node.clone(), capacities });
            } else {
                plan.different.push(item);
            }
        }
        if self.drained && !now.drained {
            let item = format!("drain of {node}");
            // A restore must not move running packages.
            if state.packages.values().all(|entry| entry.owner.is_none()) {
                plan.add(item, Command::DrainNode { node: node.clone(), until: None });
            } else {
                plan.different.push(item);
            }
        }
    }
}

impl RestorePlan {
    fn add(&mut self, item: String, command: Command) {
        self.added.push(item);
        self.commands.push(command);
    }

    /// Applies the commands to a copy of the state, and returns the first rejection. With `skip_packages`, a rejected package
    /// is removed from the plan instead.
    fn rehearse(&mut self, state: &State, skip_packages: bool) -> Result<(), String> {
        let mut copy = state.clone();
        for command in std::mem::take(&mut self.commands) {
            let entry = Entry { wall: WallMillis(0), by: String::new(), command };
            let index = LogIndex(copy.applied.0 + 1);
            match (apply(&mut copy, index, &entry).reply.accepted(), entry.command) {
                (Ok(_), command) => self.commands.push(command),
                (Err(rejected), Command::DefinePackage { definition, .. }) if skip_packages => {
                    let item = format!("package {}", definition.name);
                    self.added.retain(|added| *added != item);
                    self.warnings.push(format!("{item} cannot be restored without those nodes: {rejected}"));
                }
                (Err(rejected), _) => return Err(rejected.to_string()),
            }
        }
        Ok(())
    }
}

fn missing_nodes_error(names: &str) -> String {
    format!(
        "the backup refers to nodes that are not in this cluster: {names}. Add nodes with these names (`pkgctl cluster \
         join`), or pass --skip-missing-nodes to restore what can run without them"
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::apply::tests::{Log, p1};
    use crate::engine::check::tokens_rise;

    /// A backup of another cluster with the same nodes and package.
    fn foreign(log: &Log) -> Settings {
        Settings { cluster: ClusterId(99), token: Token(5000), ..Settings::of(&log.state).unwrap() }
    }

    fn at_level_three() -> Log {
        let mut log = Log::three();
        log.state.level = Level::THIRD;
        log
    }

    #[test]
    fn tokens_are_raised_once_and_the_next_owner_gets_a_larger_one() {
        let mut log = at_level_three();
        let backup = foreign(&log);
        let plan = backup.restore(&log.state, Token::NONE, false).unwrap();
        assert_eq!(plan.commands, [Command::RaiseTokens { above: Token(5000 + TOKEN_MARGIN) }]);
        log.state.token_offset = offset_above(plan.tokens_above).ok();
        assert!(backup.restore(&log.state, Token::NONE, false).unwrap().commands.is_empty());
        log.run();
        let before = log.state.clone();
        log.assign(0);
        let token = log.state.packages[&p1()].last_token;
        assert!(token > plan.tokens_above);
        assert_eq!(tokens_rise(&before, &log.state), Ok(()));
        assert!(token.is_issued_after(before.applied));
        assert!(!token.is_issued_after(log.state.applied) && !token.is_issued_after(LogIndex(1 << 20)));
    }

    #[test]
    fn a_backup_of_the_same_cluster_leaves_tokens_alone() {
        let log = at_level_three();
        assert!(Settings::of(&log.state).unwrap().restore(&log.state, Token::NONE, false).unwrap().commands.is_empty());
    }

    #[test]
    fn raised_tokens_fit_into_a_reservation_key() {
        assert!(offset_above(TOKEN_BOUND_MAX).unwrap() + INDEX_GAP < 1 << 39);
        let log = at_level_three();
        assert!(foreign(&log).restore(&log.state, Token(u64::MAX), false).unwrap_err().contains("reservation key"));
    }

    #[test]
    fn a_cluster_with_older_members_refuses_the_restore() {
        let mut log = Log::three();
        log.state.level = Level::SECOND;
        assert!(foreign(&log).restore(&log.state, Token::NONE, false).unwrap_err().contains("0.3.0 or later"));
    }

    #[test]
    fn another_cluster_leaves_out_missing_nodes_only_on_request() {
        let log = at_level_three();
        let mut backup = foreign(&log);
        backup.packages[0].nodes.push(NodeName::new("gone").unwrap());
        assert!(backup.restore(&log.state, Token::NONE, false).unwrap_err().contains("--skip-missing-nodes"));
        let plan = backup.restore(&log.state, Token::NONE, true).unwrap();
        assert!(plan.different.is_empty() && plan.warnings[0].ends_with("gone"), "{plan:?}");
    }

    #[test]
    fn a_restore_retires_the_secrets_that_the_old_cluster_has_retired() {
        let mut log = Log::three();
        let settings = Settings { retired_secrets: ["mark".to_owned()].into(), ..foreign(&log) };
        let plan = |log: &Log| settings.restore(&log.state, Token(0), false).unwrap();
        log.say(Command::RaiseLevel { to: Level::FIFTH });
        assert_eq!((plan(&log).added.len(), plan(&log).warnings.len()), (0, 1));
        log.say(Command::RaiseLevel { to: Level::SIXTH });
        for command in plan(&log).commands {
            log.say(command);
        }
        assert_eq!(Settings::of(&log.state).unwrap().retired_secrets, settings.retired_secrets);
        assert!(plan(&log).added.is_empty());
    }
}
