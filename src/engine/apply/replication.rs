//! Changes the in-sync set of a replicated resource, and keeps other commands from removing its last copy.

use super::step::{NewEvent, Step, clip, listed};
use crate::engine::model::state::Desired;
use crate::engine::replication::{
    Binding, Change, Claim, Content, CopyId, CopyReport, GracefulStop, Group, Password, Rebuild, Replica, Replication,
    SyncState, UNKNOWN_POSITION,
};
use crate::engine::reporting::event::{Detail, EventKind, Writes};
use crate::engine::reporting::marker::Marker;
use crate::engine::{Feature, LogIndex, NodeId, Rejected, Reply, State};
use crate::package::kind::Capabilities;
use crate::package::kind::{Replicated, ReplicationMode};
use crate::package::{NodeName, Package, PackageName};

/// The event that a change records: its kind, node and text. A change without one does not raise the revision.
type Outcome = Result<Option<(EventKind, NodeId, String)>, String>;

pub(super) fn change(
    step: &mut Step,
    package: &PackageName,
    revision: LogIndex,
    change: &Change,
) -> Result<Reply, Rejected> {
    let group = Group::of(step.state, step.package(package)?);
    let group = group.ok_or_else(|| refused(format!("package '{package}' has no replicated resource")))?;
    if let Change::Seed { node, .. }
    | Change::Join { node, .. }
    | Change::Rebuild { node, .. }
    | Change::HandOver { node }
    | Change::Describe { node, .. }
    | Change::Report { node, .. } = change
        && !group.listed().any(|listed| listed == *node)
    {
        return Err(Rejected::NodeNotListed { package: package.clone(), node: step.member(*node)? });
    }
    if let Change::Describe { node, details } = change {
        super::copy_history::describe(step, package, *node, details);
        return Ok(Reply::Done);
    }
    if let Change::ForcedStop { node, why } = change {
        let resource = group.entry.definition.replicated().map_or_default(|(resource, _)| resource.name.as_str());
        let why = format!("{resource}: {}{why}; writes that only this copy had may be lost", Marker::ForcedStop);
        step.record(NewEvent::new(EventKind::Report, why).package(package).node(step.name(*node)));
        return Ok(Reply::Done);
    }
    if let Change::Demoted { token, position } = change {
        if group.primary().is_none_or(|claim| claim.binding.token != *token) {
            return Err(refused(format!("this node is no longer the primary of '{package}'")));
        }
        let in_sync = group.in_sync().filter_map(|node| Some((node, group.copy(node).id?))).collect();
        let is_adoptable = group.capabilities.manages_files && step.state.supports(Feature::CopyAdoption);
        step.state.change_copy_history(package, |history| {
            history.final_position = Some(position.unwrap_or(UNKNOWN_POSITION));
            history.graceful_stop = match *position {
                Some(position) if is_adoptable => Some(GracefulStop { position, in_sync }),
                Some(_) | None => None,
            };
        });
        return Ok(Reply::Done);
    }
    // R7.
    if revision != group.stored.revision && !matches!(change, Change::Report { .. }) {
        return Err(refused(format!("the copies of '{package}' changed state during the request; retry")));
    }
    let mut next = Draft { group, stored: group.stored.clone(), index: step.index };
    let event = next.apply(change).map_err(refused)?;
    let mut stored = next.stored;
    // An adoption may change only the history.
    if stored == *group.stored && !matches!(change, Change::AdoptStandby { .. }) {
        return Ok(Reply::Already);
    }
    let loss = match &event {
        Some((_, node, _)) if matches!(change, Change::Claim { .. }) => {
            group.known_loss(*node).or_else(|| group.possible_loss(*node))
        }
        Some(_) | None => None,
    };
    let writes = match &event {
        Some((EventKind::Promoting, node, _)) => writes_after_promotion(group, *node),
        Some(_) | None => None,
    };
    // The change may be a promotion, or the report of another port.
    if let Some(port) = group.client_port() {
        step.state.change_copy_history(package, |history| history.client_port = Some(port));
    }
    if let Some((what, node, why)) = event {
        stored.revision = step.index;
        step.record(NewEvent::new(what, why).package(package).node(step.name(node)).detail(writes.map(Detail::Writes)));
        if let Some(loss) = loss {
            step.record(NewEvent::new(EventKind::WritesLost, loss).package(package).node(step.name(node)));
        }
        super::copy_history::changed(step.state, package, node, change);
    }
    step.state.replication.insert(package.clone(), stored);
    Ok(Reply::Done)
}

/// `None` for the first primary after a seed, which has no predecessor.
fn writes_after_promotion(group: Group<'_>, node: NodeId) -> Option<Writes> {
    group.stored.claim?;
    Some(match group.capabilities.mode {
        ReplicationMode::Sync => Writes::Kept,
        ReplicationMode::Async if group.known_loss(node).is_some() => Writes::Lost,
        ReplicationMode::Async => Writes::MayBeLost,
    })
}

pub(super) fn refused(why: String) -> Rejected {
    Rejected::Replication { why }
}

/// The state before a change, and a copy that the change is made to.
struct Draft<'s> {
    group: Group<'s>,
    stored: Replication,
    index: LogIndex,
}

impl Draft<'_> {
    fn apply(&mut self, change: &Change) -> Outcome {
        match change {
            Change::Seed { node, accept_loss, password } => self.seed(*node, *accept_loss, password),
            Change::Claim { binding, copy, dataset } => self.claim(*binding, *copy, *dataset),
            Change::Join { node, copy, following, rebuilt } => self.join(*node, *copy, *following, *rebuilt),
            Change::Resume { binding, copy } => self.resume(*binding, *copy),
            // These are stored outside the `Replication`.
            Change::Describe { .. } | Change::Demoted { .. } | Change::ForcedStop { .. } => Ok(None),
            Change::Admit { node } => self.admit(*node),
            Change::Drop { node, is_unfit, why } => self.drop_copy(*node, *is_unfit, why),
            Change::HandOver { node } => self.hand_over(*node),
            Change::Rebuild { node, replace } => self.rebuild(*node, *replace),
            Change::Adopt { node, copy } => self.adopt(*node, *copy),
            Change::AdoptStandby { node } => self.adopt_standby(*node),
            Change::Progress { floor, lags } => {
                self.primary()?;
                self.stored.floor = self.stored.floor.max(*floor);
                self.stored.copies.iter_mut().for_each(|(node, copy)| copy.lag = lags.get(node).copied());
                Ok(None)
            }
            Change::Report { node, report } => {
                let [activity, problem] = [&report.activity, &report.problem].map(|text| text.as_deref().map(clip));
                self.stored.reports.insert(*node, CopyReport { activity, problem, ..*report });
                Ok(None)
            }
        }
    }

    fn name(&self, node: NodeId) -> String {
        self.group.state.name_of(node)
    }

    fn primary(&self) -> Result<Claim, String> {
        let package = &self.group.entry.definition.name;
        self.group.primary().ok_or_else(|| format!("package '{package}' has no running primary; start it first"))
    }

    fn seed(&mut self, node: NodeId, accept_loss: bool, password: &Password) -> Outcome {
        let group = self.group;
        let name = self.name(node);
        let package = &self.group.entry.definition.name;
        let is_intact_primary = group.primary().is_some_and(|it| it.node == node) && !group.is_overwritten(node);
        let has_served = group.stored.claim.is_some();
        let is_promotable = group.obstacle(node).is_none();
        // A start may prefer another copy, and would ignore files that an operator has restored.
        let is_exact = group.state.supports(Feature::CompleteCopies);
        if is_exact && is_promotable && has_served && !is_intact_primary && !accept_loss {
            return Err(format!(
                "'{package}' already has data, and `pkgctl run {package}` starts it; to replace that data with the files on \
                 {name}, halt the package and add --accept-loss"
            ));
        }
        if is_promotable && (!accept_loss || is_intact_primary) {
            return Ok(None);
        }
        if has_served && !accept_loss {
            if let Some(advice) = group.advice_if_moved(node) {
                return Err(format!("the copy on {name} was replaced; {advice}"));
            }
            let current = listed(group.in_sync().map(|node| self.name(node)));
            return Err(format!(
                "the current data of '{package}' is on {current}, and {name} may lack writes; to use its copy anyway, \
                 halt the package and add --accept-loss, which discards those writes"
            ));
        }
        if !accept_loss && group.was_stale(node) && group.content(node) != Content::Empty {
            return Err(format!(
                "the copy on {name} was stale before force-standalone, and may lack writes; to use it anyway, add \
                 --accept-loss, which discards those writes"
            ));
        }
        if let Some(owner) = &group.entry.owner {
            return Err(format!(
                "'{package}' is active on {}; run `pkgctl halt {package}` first",
                self.name(owner.node)
            ));
        }
        let has_data = |node: NodeId| group.stored.reports.get(&node).is_some_and(|it| it.content != Content::Empty);
        if group.stored.reports.contains_key(&node) && !has_data(node) && group.listed().any(has_data) {
            return Err(format!(
                "cannot seed: {name} has no data, but another node does; see `pkgctl replica status \
                 {package}`"
            ));
        }
        // Two promoted siblings can share a timeline number, so a rewind could not tell them apart.
        let replaced = Replica { rebuild: Some(Rebuild { index: self.index, replace: true }), ..Replica::default() };
        self.stored.copies.retain(|_, _| has_served);
        self.stored
            .copies
            .values_mut()
            .for_each(|copy| *copy = if group.capabilities.can_rebuild { replaced } else { Replica::default() });
        self.stored.copies.insert(node, Replica { state: SyncState::InSync, ..Replica::default() });
        self.stored.password.get_or_insert_with(|| Password(clip(&password.0)));
        (self.stored.dataset, self.stored.claim, self.stored.floor) = (None, None, 0);
        let loss = if has_served || group.was_stale(node) { "; writes that it lacks are lost" } else { "" };
        Ok(Some((EventKind::Seeded, node, format!("the copy on {name} is the origin of all others{loss}"))))
    }

    /// R1 to R3.
    fn claim(&mut self, binding: Binding, copy: CopyId, dataset: u64) -> Outcome {
        let owner = self.group.entry.owner.as_ref().filter(|owner| owner.token == binding.token);
        let node = owner.ok_or("this node no longer owns the package")?.node;
        if let Some(why) = self.group.refusal(node, Content::Data { dataset, id: Some(copy) }) {
            return Err(format!("{} {why}", self.name(node)));
        }
        for (other, copy) in &mut self.stored.copies {
            *copy = self.group.copy_after_claim(*other);
        }
        self.stored.copies.insert(node, Replica { state: SyncState::InSync, id: Some(copy), ..Replica::default() });
        self.stored.dataset = Some(dataset);
        self.stored.claim = Some(Claim { index: self.index, node, binding });
        Ok(Some((EventKind::Promoting, node, format!("promoting the copy on {}", self.name(node)))))
    }

    /// R13. A start that fails leaves the other copies promotable.
    fn resume(&mut self, binding: Binding, copy: CopyId) -> Outcome {
        let before = self.group.stored;
        let event = self.claim(binding, copy, before.dataset.unwrap_or_default())?;
        if before.claim.map(|claim| claim.node) != self.stored.claim.map(|claim| claim.node) {
            return Err("only the last primary can resume".to_owned());
        }
        self.stored.copies.clone_from(&before.copies);
        Ok(event)
    }

    fn join(&mut self, node: NodeId, id: CopyId, following: LogIndex, rebuilt: LogIndex) -> Outcome {
        let primary = self.primary()?;
        let copy = self.group.copy(node);
        // A permission to overwrite must be used up before the copy counts again (R11).
        let is_rebuilt = copy.rebuild.is_none_or(|rebuild| rebuild.index <= rebuilt);
        if copy.state != SyncState::Stale || following != primary.index || !is_rebuilt {
            return Err(format!(
                "the copy on {} cannot join as a replica: its state or the primary has changed, or a rebuild is pending",
                self.name(node)
            ));
        }
        if let Some(other) = self.group.acknowledger() {
            return Err(format!("only one replica can be in sync, and the copy on {} has joined", self.name(other)));
        }
        self.stored.copies.insert(node, Replica { state: SyncState::Joining, id: Some(id), ..Replica::default() });
        Ok(Some((
            EventKind::Following,
            node,
            format!("the copy on {} follows {}", self.name(node), self.name(primary.node)),
        )))
    }

    fn admit(&mut self, node: NodeId) -> Outcome {
        self.primary()?;
        let copy = self.group.copy(node);
        if copy.state != SyncState::Joining || self.group.capabilities.mode != ReplicationMode::Sync {
            return Err(format!(
                "cannot mark the copy on {} as in sync: it is not a synchronous copy in the state `joining`",
                self.name(node)
            ));
        }
        self.stored.copies.insert(node, Replica { state: SyncState::InSync, ..copy });
        Ok(Some((EventKind::InSync, node, format!("the copy on {} is in sync", self.name(node)))))
    }

    fn drop_copy(&mut self, node: NodeId, is_unfit: bool, why: &str) -> Outcome {
        if self.group.copy(node).state == SyncState::Stale {
            return Ok(None);
        }
        // Without a primary, no commit waits for an intact copy, and a failover may need it.
        if !is_unfit && (self.primary().is_err() || !self.group.can_spare(node)) {
            return Err(format!("the copy on {} is still needed", self.name(node)));
        }
        self.check_expendable(node)?;
        self.stored.copies.insert(node, self.group.stale_copy(node));
        Ok(Some((EventKind::Stale, node, format!("the copy on {} is stale: {why}", self.name(node)))))
    }

    /// R25. The successor then joins like any other copy.
    fn hand_over(&mut self, successor: NodeId) -> Outcome {
        let name = self.name(successor);
        let Some(current) = self.group.acknowledger().filter(|current| *current != successor) else {
            return Err(format!("no other replica has to make room for the copy on {name}"));
        };
        self.drop_copy(current, false, &format!("the copy on {name} takes its place as the synchronous replica"))
    }

    /// R10.
    fn check_expendable(&self, node: NodeId) -> Result<(), String> {
        if self.group.primary().is_some_and(|claim| claim.node == node) {
            return Err(format!("the copy on {} is the primary; move the package first", self.name(node)));
        }
        if self.group.in_sync().any(|other| other != node) {
            Ok(())
        } else {
            Err(format!(
                "the copy on {} is the only one that is in sync; wait until another copy is in sync",
                self.name(node)
            ))
        }
    }

    /// R18. A start since the halt may have dropped the copy, but no commit has been made without it.
    fn adopt(&mut self, node: NodeId, id: CopyId) -> Outcome {
        let name = self.name(node);
        let adoption =
            self.group.moved_adoption(node).map_err(|why| format!("cannot adopt the copy on {name}: {why}"))?;
        if adoption.copy.is_some() {
            self.stored
                .copies
                .insert(node, Replica { state: SyncState::InSync, id: Some(id), ..self.group.copy(node) });
        }
        if let Some((report, dataset)) = self.stored.reports.get_mut(&node).zip(self.stored.dataset) {
            (report.content, report.problem) = (Content::Data { dataset, id: Some(id) }, None);
        }
        Ok(Some((EventKind::Adopted, node, format!("the moved copy on {name} was adopted"))))
    }

    /// R21. It also withdraws an earlier permission to overwrite the copy.
    fn adopt_standby(&mut self, node: NodeId) -> Outcome {
        let name = self.name(node);
        self.group.standby_adoption(node).map_err(|why| format!("cannot adopt the copy on {name}: {why}"))?;
        self.stored.copies.insert(node, Replica::default());
        self.stored.reports.remove(&node);
        Ok(Some((EventKind::Adopted, node, format!("the data on {name} was adopted, and joins once it has caught up"))))
    }

    /// R11. An operator's request also drops the copy.
    fn rebuild(&mut self, node: NodeId, replace: bool) -> Outcome {
        let name = self.name(node);
        let copy = self.group.copy(node);
        if !self.group.capabilities.can_rebuild {
            return Err(
                "only PostgreSQL, MariaDB and DRBD copies can be rebuilt; other services resynchronize themselves"
                    .to_owned(),
            );
        }
        // A conflict keeps the last primary from starting (R16).
        let claim = match self.stored.claim {
            Some(waiting) if replace && self.group.history().conflicts.contains(&node) => waiting,
            Some(_) | None => self.primary()?,
        };
        let primary = self.name(claim.node);
        self.check_expendable(node)?;
        if !replace && copy.state != SyncState::Stale {
            return Err(format!("the copy on {name} is not stale"));
        }
        if !replace && self.group.is_being_adopted(node) {
            return Err(format!("the copy on {name} was adopted, so only an operator may have it overwritten"));
        }
        let rebuild = Some(Rebuild { index: self.index, replace });
        self.stored.copies.insert(node, Replica { rebuild, ..Replica::default() });
        // The status of a follower comes from its report, which must not describe the old data.
        if let Some(report) = self.stored.reports.get_mut(&node)
            && self.group.is_follower(node)
        {
            report.is_following = false;
        }
        let how = if replace { "replacing" } else { "rebuilding" };
        Ok(Some((EventKind::Rebuilding, node, format!("{how} the copy on {name} from {primary}"))))
    }
}

/// Adds the problems of a definition that concern its replicated resource.
pub(super) fn check_definition(state: &State, new: &Package, problems: &mut Vec<String>) {
    let name = &new.name;
    if new.resources.iter().filter(|resource| resource.is_replicated()).count() > 1 {
        problems.push(format!("package '{name}' has several replicated resources; give each its own package"));
    }
    if let Some((_, service)) =
        new.replicated().filter(|(_, it)| it.capabilities().min_copies as usize > new.nodes.len())
    {
        let copies = service.capabilities().min_copies;
        problems.push(format!(
            "min_copies is {copies}, but '{name}' lists fewer nodes, so no write could complete; lower min_copies or \
             list more nodes"
        ));
    }
    if matches!(new.replicated(), Some((_, Replicated::Drbd(_)))) && (new.nodes.len() != 2 || new.constraints.all_nodes)
    {
        problems.push(format!("DRBD replicates between exactly two nodes; list those two in 'nodes' of '{name}'"));
    }
    if let Some((_, service)) = new.replicated() {
        problems.extend(follower_problem(state, new, service.capabilities()));
    }
    let Some(entry) = state.packages.get(name) else { return };
    if is_other_service(&entry.definition, new) {
        if entry.desired == Desired::Running || entry.owner.is_some() || !entry.every_node.is_empty() {
            problems.push(format!(
                "the replicated resource of a running package cannot be added, removed, renamed or given another kind \
                 or mode; run `pkgctl halt {name}` first"
            ));
        }
    } else if let Some(group) = Group::of(state, entry) {
        let stays = |node: NodeId| state.nodes.get(&node).is_some_and(|node| new.nodes.contains(&node.name));
        problems.extend(check_last_copy(group, stays).err());
    }
}

fn follower_problem(state: &State, new: &Package, capabilities: Capabilities<'_>) -> Option<String> {
    let Capabilities { followers, min_copies, .. } = capabilities;
    if followers.is_empty() {
        return None;
    }
    if let Some(node) = followers.iter().find(|node| !new.nodes.contains(node)) {
        return Some(format!("the follower {node} is not in 'nodes' of '{}'; list it there too", new.name));
    }
    if new.nodes.iter().filter(|node| !followers.contains(node)).count() < min_copies as usize {
        return Some(format!("at least min_copies ({min_copies}) nodes must not be followers; list more nodes"));
    }
    let group = Group::of(state, state.packages.get(&new.name)?)?;
    let primary = group.stored.claim.map(|claim| claim.node).filter(|node| !group.is_follower(*node))?;
    let name = &state.nodes.get(&primary)?.name;
    followers.contains(name).then(|| format!("the primary {name} cannot become a follower; move the package first"))
}

/// Called before `new` replaces a definition. The in-sync set says nothing about another service.
pub(super) fn redefine(state: &mut State, new: &Package) {
    if state.packages.get(&new.name).is_some_and(|entry| is_other_service(&entry.definition, new)) {
        state.copy_details.remove(&new.name);
        state.copy_history.remove(&new.name);
        state.replication.remove(&new.name);
    }
}

fn is_other_service(old: &Package, new: &Package) -> bool {
    let service = |package: &Package| {
        package
            .replicated()
            .map(|(resource, service)| (resource.name.clone(), resource.kind.word(), service.capabilities().mode))
    };
    service(old) != service(new)
}

/// Refuses to disable the node that runs the only complete copy of a Redis package.
pub(super) fn check_stop(state: &State, package: &PackageName, node: &NodeName) -> Result<(), Rejected> {
    let group = state.packages.get(package).and_then(|entry| Group::of(state, entry));
    if group.zip(state.node_named(node)).is_some_and(|(group, node)| group.is_only_complete_copy(node)) {
        return Err(refused(format!(
            "{node} has the only complete copy of '{package}', so no replica can take over; wait until `pkgctl replica status \
             {package}` shows one as following, or stop the package everywhere with `pkgctl halt {package}`"
        )));
    }
    Ok(())
}

/// Refuses to remove a node that has the last in-sync copy of any package.
///
/// # Errors
/// Names the package and the remedy.
pub fn check_removal(state: &State, node: NodeId) -> Result<(), String> {
    let mut groups = state.packages.values().filter_map(|entry| Group::of(state, entry));
    groups.try_for_each(|group| check_last_copy(group, |other| other != node && !state.leaving.contains(&other)))
}

/// R10.
fn check_last_copy(group: Group<'_>, stays: impl Fn(NodeId) -> bool) -> Result<(), String> {
    let is_current =
        |node: &NodeId| group.capabilities.mode == ReplicationMode::Async || group.in_sync().any(|it| it == *node);
    let current: Vec<NodeId> = group.members().filter(is_current).collect();
    if current.is_empty() || current.iter().copied().any(stays) {
        return Ok(());
    }
    let package = group.entry.name();
    let nodes = listed(current.iter().map(|id| group.state.name_of(*id)));
    Err(format!(
        "the only current data of '{package}' is on {nodes}; wait until another copy is in sync, or halt the package \
         and choose another copy with `pkgctl replica seed {package} --from NODE --accept-loss`"
    ))
}
