//! Chooses the target of a move that an operator has requested, or explains why there is none.

use std::collections::BTreeSet;
use std::fmt;

use itertools::Itertools;

use super::{Candidate, ExcludedNodes, Obstacle, Placement, place, place_among};
use crate::engine::model::state::{Desired, Ownership, PackageEntry, State};
use crate::engine::reporting::reason::Reason;
use crate::engine::scheduling::occupancy::Occupancy;
use crate::engine::scheduling::planner::displacement;
use crate::engine::scheduling::preflight::{targets, targets_among};
use crate::engine::{Command, NodeId, Rejected, Token};
use crate::package::{NodeName, PackageName};

/// An operator's request to move a package.
pub(crate) struct Request<'a> {
    pub package: &'a PackageName,
    /// The target. Without one, the best other candidate is chosen.
    pub to: Option<&'a NodeName>,
    /// The operator's name.
    pub by: &'a str,
    /// Skips the preflight.
    pub force: bool,
}

/// A move that is ready to be submitted.
#[derive(Debug)]
pub(crate) struct Choice {
    pub command: Command,
    pub from: NodeName,
    pub to: NodeName,
}

/// Why a package cannot be moved as requested.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Refusal {
    #[error("{}", Rejected::NoSuchPackage { package: package.clone() })]
    UnknownPackage { package: PackageName },
    #[error(
        "cannot move package '{package}': it has no owner node; see `pkgctl status {package}`, and if it is halted, \
         start it with `pkgctl run {package}`"
    )]
    NoOwner { package: PackageName },
    #[error("{0}")]
    NoTarget(Box<NoTarget>),
}

/// Why a package stays on its owner, and what the operator can do about it.
#[derive(Debug)]
pub(crate) struct NoTarget {
    package: PackageName,
    cause: Cause,
    remedies: Vec<Remedy>,
}

/// Why there is no target. It is displayed as a phrase that follows the package's name.
#[derive(Debug, thiserror::Error)]
enum Cause {
    #[error("is already on {to}")]
    AlreadyThere { to: NodeName },
    #[error("stays on {from}: {to} {obstacle}")]
    RuledOut { from: NodeName, to: NodeName, obstacle: Obstacle },
    #[error("stays on {from}: {to} is not in the package's list of nodes: {}", listed.iter().join(", "))]
    NotListed { from: NodeName, to: NodeName, listed: Vec<NodeName> },
    #[error("stays on {from}, the only node in its list")]
    OnlyNode { from: NodeName },
    #[error("stays on {from}: no other node can run it ({reasons})")]
    AllRuledOut { from: NodeName, reasons: String },
}

/// What would make the move possible.
#[derive(Debug)]
enum Remedy {
    /// A node is eligible, and has only failed the preflight.
    Force,
    /// The package is disabled on this node.
    Enable(NodeName),
    /// A forced move would stop these less important packages.
    Displace { node: NodeName, packages: Vec<PackageName> },
}

/// Chooses the target among the nodes that have capacity for the package.
pub(crate) fn choose(state: &State, barred: &ExcludedNodes, request: &Request<'_>) -> Result<Choice, Refusal> {
    let (entry, owner) = owned(state, request.package)?;
    choose_candidate(state, barred, request, entry, owner).map_err(Refusal::NoTarget)
}

/// Like [`choose`], but if no node has capacity, a forced move displaces less important packages.
pub(crate) fn choose_or_displace(
    state: &State,
    barred: &ExcludedNodes,
    request: &Request<'_>,
) -> Result<Choice, Refusal> {
    let (entry, owner) = owned(state, request.package)?;
    let mut no_target = match choose_candidate(state, barred, request, entry, owner) {
        Ok(choice) => return Ok(choice),
        Err(no_target) => no_target,
    };
    let Some((node, displaced)) = find_displacement(state, barred, request, entry, owner) else {
        return Err(Refusal::NoTarget(no_target));
    };
    let to = node_name(state, node);
    if !request.force {
        let packages = displaced.into_iter().map(|(package, _)| package).collect();
        no_target.remedies.push(Remedy::Displace { node: to, packages });
        return Err(Refusal::NoTarget(no_target));
    }
    let from = node_name(state, owner.node);
    let why = request.reason(state, owner, &to);
    let package = request.package.clone();
    let command = Command::MoveDisplacing { package, token: owner.token, to: node, why, displaced };
    Ok(Choice { command, from, to })
}

/// Each package with each node to which it could be moved without force.
pub(crate) fn possible_moves(state: &State, barred: &ExcludedNodes) -> BTreeSet<(PackageName, NodeName)> {
    let occupancy = Occupancy::of(state);
    let mut moves = BTreeSet::new();
    for (package, entry) in &state.packages {
        let Some(owner) = &entry.owner else { continue };
        if entry.desired != Desired::Running || state.maintenance.of(package).is_some() {
            continue;
        }
        let candidates = safe_targets(targets_among(state, entry, barred, &occupancy), owner).candidates;
        moves.extend(candidates.into_iter().filter(|to| to.node != owner.node).map(|to| (package.clone(), to.name)));
    }
    moves
}

/// The package and its owner.
fn owned<'s>(state: &'s State, package: &PackageName) -> Result<(&'s PackageEntry, &'s Ownership), Refusal> {
    let entry = state.packages.get(package).ok_or_else(|| Refusal::UnknownPackage { package: package.clone() })?;
    let owner = entry.owner.as_ref().ok_or_else(|| Refusal::NoOwner { package: package.clone() })?;
    Ok((entry, owner))
}

/// The move to the best candidate that matches the request.
fn choose_candidate(
    state: &State,
    barred: &ExcludedNodes,
    request: &Request<'_>,
    entry: &PackageEntry,
    owner: &Ownership,
) -> Result<Choice, Box<NoTarget>> {
    let package = request.package.clone();
    let from = node_name(state, owner.node);
    let placement =
        if request.force { place(state, entry, barred) } else { safe_targets(targets(state, entry, barred), owner) };
    if let Some(target) = request.best_match(&placement, owner) {
        let why = request.reason(state, owner, &target.name);
        let command = Command::MovePackage { package, token: owner.token, to: target.node, why };
        return Ok(Choice { command, from, to: target.name.clone() });
    }
    let cause = why_not(&from, request.to, &entry.definition.nodes, &placement);
    let mut remedies = Vec::new();
    if request.best_match(&place(state, entry, barred), owner).is_some() {
        remedies.push(Remedy::Force);
    } else if let Some(node) = placement.disabled(request.to) {
        remedies.push(Remedy::Enable(node.clone()));
    }
    Err(Box::new(NoTarget { package, cause, remedies }))
}

/// Those of the nodes that have passed the preflight that can serve clients, or all of them if the owner cannot.
fn safe_targets(placement: Placement, owner: &Ownership) -> Placement {
    let owner_can_serve = placement.candidates.iter().any(|to| to.node == owner.node && to.cannot_serve.is_none());
    if owner_can_serve { placement.answered_only() } else { placement }
}

/// A node on which the package would fit without some less important ones, and those packages.
fn find_displacement(
    state: &State,
    barred: &ExcludedNodes,
    request: &Request<'_>,
    entry: &PackageEntry,
    owner: &Ownership,
) -> Option<(NodeId, Vec<(PackageName, Token)>)> {
    let occupancy = Occupancy::of(state);
    let placement = place_among(state, entry, barred, &occupancy);
    // A forced move would go to the node that has capacity, and displace nothing.
    if request.best_match(&placement, owner).is_some() {
        return None;
    }
    displacement(state, &occupancy, entry, &placement, request.to)
}

/// Explains why the package cannot move to `to`, or to any node.
fn why_not(from: &NodeName, to: Option<&NodeName>, listed: &[NodeName], placement: &Placement) -> Cause {
    let from = from.clone();
    let Some(to) = to.cloned() else {
        if listed.len() == 1 {
            return Cause::OnlyNode { from };
        }
        return Cause::AllRuledOut { from, reasons: placement.reasons() };
    };
    if to == from {
        return Cause::AlreadyThere { to };
    }
    match placement.ruled_out.iter().find(|ruled| ruled.name == to) {
        Some(ruled) => Cause::RuledOut { from, to, obstacle: ruled.obstacle.clone() },
        None => Cause::NotListed { from, to, listed: listed.to_vec() },
    }
}

fn node_name(state: &State, node: NodeId) -> NodeName {
    let known = state.nodes.get(&node).map(|member| member.name.clone());
    // An owner is always a member; a number reads better than a panic if that were ever untrue.
    known.unwrap_or_else(|| NodeName::new(format!("node-{node}")).expect("digits make a name"))
}

impl Request<'_> {
    /// A node that shuts down requests the moves itself, as root, but the shutdown is their cause.
    fn reason(&self, state: &State, owner: &Ownership, to: &NodeName) -> Reason {
        let from = node_name(state, owner.node);
        if state.ending.contains_key(&owner.session) {
            return Reason::Leaves { owner: from, obstacle: Obstacle::Ending, next: to.clone() };
        }
        Reason::Asked { from, to: to.clone(), by: self.by.to_owned() }
    }

    /// The best candidate that is not the owner and, if a target was requested, is that node.
    fn best_match<'p>(&self, placement: &'p Placement, owner: &Ownership) -> Option<&'p Candidate> {
        let mut others = placement.candidates.iter().filter(|candidate| candidate.node != owner.node);
        others.find(|candidate| self.to.is_none_or(|to| *to == candidate.name))
    }
}

impl fmt::Display for NoTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let package = &self.package;
        write!(f, "package '{package}' {}", self.cause)?;
        for remedy in &self.remedies {
            match remedy {
                Remedy::Force => f.write_str("; use --force to try anyway")?,
                Remedy::Enable(node) => write!(f, "; allow it on {node} with `pkgctl run {package} --node {node}`")?,
                Remedy::Displace { node, packages } => {
                    let names = packages.iter().map(|name| format!("'{name}'")).join(", ");
                    write!(f, "; use --force to displace {names} from {node}")?;
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::engine::model::command::Entry;
    use crate::engine::model::state::Eligibility;
    use crate::engine::scheduling::fixtures::{cluster, package};
    use crate::engine::scheduling::maintenance::Scope;
    use crate::engine::scheduling::placement::Ruled;
    use crate::engine::{Level, LogIndex, Reply, SessionId, WallMillis, apply};
    use crate::package::Constraints;

    fn name(text: &str) -> NodeName {
        NodeName::new(text).unwrap()
    }

    fn submit(state: &mut State, command: Command) {
        let index = LogIndex(state.applied.0 + 1);
        let reply = apply(state, index, &Entry { wall: WallMillis(0), by: "root".to_owned(), command }).reply;
        assert!(!matches!(reply, Reply::Rejected(_)), "{reply:?}");
    }

    /// Two nodes, on which `p1` and the less important `p2` each need a capacity of 4. `p1` is on `n1`, and `p2` on `n2`.
    fn two_packages(level: Level, capacity: u32) -> State {
        let mut state = cluster(level, &[capacity, capacity]);
        for (at, session, priority) in [(1, SessionId(1), 10), (2, SessionId(2), 0)] {
            let constraints =
                Constraints { priority, needs: [("room".to_owned(), 4)].into(), ..Constraints::default() };
            let definition = package(at, 2, constraints);
            let package = definition.name.clone();
            submit(&mut state, Command::DefinePackage { definition, replaces: None });
            submit(&mut state, Command::RunPackage { package: package.clone(), node: None });
            let last = state.packages[&package].last_token;
            submit(&mut state, Command::Assign { package, last, session, why: "first".into() });
        }
        state
    }

    fn p1() -> PackageName {
        PackageName::new("p1").unwrap()
    }

    fn move_p1(state: &State, force: bool) -> Result<Choice, Refusal> {
        choose_or_displace(state, &ExcludedNodes::default(), &Request { package: &p1(), to: None, by: "root", force })
    }

    #[test]
    fn a_move_without_a_target_goes_to_the_best_other_node() {
        let choice = move_p1(&two_packages(Level::FIFTH, 8), false).unwrap();
        assert_eq!((choice.from, choice.to), (name("n1"), name("n2")));
        assert_matches!(choice.command, Command::MovePackage { to: NodeId(2), .. });
    }

    #[test]
    fn only_a_forced_move_displaces_a_less_important_package() {
        let state = two_packages(Level::FIFTH, 4);
        assert_eq!(
            move_p1(&state, false).unwrap_err().to_string(),
            "package 'p1' stays on n1: no other node can run it (n2 lacks capacity: the package needs room = 4, with \
             only 0 free); use --force to displace 'p2' from n2"
        );
        let Command::MoveDisplacing { to, displaced, .. } = move_p1(&state, true).unwrap().command else {
            panic!("nothing is displaced");
        };
        assert_eq!(to, NodeId(2));
        assert_eq!(displaced.iter().map(|(package, _)| package).join(" "), "p2");
    }

    #[test]
    fn force_skips_the_preflight() {
        let mut state = two_packages(Level::FIFTH, 8);
        state.set_readiness(&p1(), NodeId(2), Some("/x is missing".to_owned()));
        let refusal = move_p1(&state, false).unwrap_err().to_string();
        assert!(refusal.ends_with("/x is missing); use --force to try anyway"), "{refusal}");
        assert_eq!(move_p1(&state, true).unwrap().to, name("n2"));
    }

    #[test]
    fn the_possible_moves_are_those_that_need_no_force() {
        let moves = |state: &State| {
            possible_moves(state, &ExcludedNodes::default()).iter().map(|(it, to)| format!("{it} to {to}")).join(", ")
        };
        assert_eq!(moves(&two_packages(Level::PROGRAM, 4)), "");
        let mut state = two_packages(Level::PROGRAM, 8);
        assert_eq!(moves(&state), "p1 to n2, p2 to n1");
        state.set_readiness(&PackageName::new("p2").unwrap(), NodeId(1), Some("/x is missing".to_owned()));
        assert_eq!(moves(&state), "p1 to n2");
        submit(&mut state, Command::BeginMaintenance { scope: Scope::Package(p1()), until: None });
        assert_eq!(moves(&state), "");
    }

    #[test]
    fn force_does_not_enable_a_node() {
        let mut state = two_packages(Level::FIFTH, 8);
        state.packages.get_mut(&p1()).unwrap().eligibility.insert(name("n2"), Eligibility::NotRun);
        let refusal = move_p1(&state, true).unwrap_err().to_string();
        assert!(refusal.ends_with("; allow it on n2 with `pkgctl run p1 --node n2`"), "{refusal}");
    }

    #[test]
    fn refused_move_names_the_obstacle() {
        let n1 = name("n1");
        let listed = ["n1", "n2", "n3"].map(name);
        let ruled = |node: &str, obstacle| Ruled { name: name(node), obstacle };
        let ruled_out = vec![ruled("n2", Obstacle::Silent), ruled("n3", Obstacle::Stopped { by: "root".to_owned() })];
        let placement = Placement { ruled_out, ..Placement::default() };
        let said = |to: Option<&str>| why_not(&n1, to.map(name).as_ref(), &listed, &placement).to_string();
        assert_eq!(said(Some("n1")), "is already on n1");
        assert_eq!(said(Some("n2")), "stays on n1: n2 is unresponsive");
        assert_eq!(said(Some("n9")), "stays on n1: n9 is not in the package's list of nodes: n1, n2, n3");
        assert_eq!(said(None), "stays on n1: no other node can run it (n2 is unresponsive, n3 was disabled by root)");
        let only_node = why_not(&n1, None, &listed[..1], &placement);
        assert_eq!(only_node.to_string(), "stays on n1, the only node in its list");
    }
}
