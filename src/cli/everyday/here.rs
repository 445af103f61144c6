//! `pkgctl status P --here`: whether the package runs on this node, for cron jobs and scripts.

use serde_json::json;

use super::status::outside;
use crate::api::route::Route;
use crate::api::types::{Owner, Status};
use crate::cli::exit::Failed;
use crate::cli::grammar::GlobalOptions;
use crate::cli::print::Out;
use crate::engine::reporting::view::{PackageView, StateWord};
use crate::package::PackageName;

/// Whether the package runs here. The strings are the reasons.
#[derive(Debug)]
enum Presence {
    Here,
    NotHere(String),
    Unknown(String),
}

pub(in crate::cli) async fn here(options: &GlobalOptions, out: &Out, package: &PackageName) -> Result<(), Failed> {
    if !options.endpoint.is_empty() || options.client.is_some() {
        let text =
            "`pkgctl status --here` asks only the local agent; run it on the node, without --endpoint or --client";
        return Err(Failed::usage(text.to_owned()));
    }
    let client = options.api_client()?.quiet();
    // The environment or a default client.toml can also select other machines.
    client.on_this_node("status --here")?;
    let status: Status = client.get(Route::Status).await?;
    if status.cluster.is_none() {
        return Err(Failed::rejected(outside(&status)));
    }
    let presence = if status.stale {
        without_leader(&status)
    } else {
        // Only this response has the owner's session. It also refuses an unknown name.
        let owner: Owner = client.get(Route::PackageOwner.of(package)).await?;
        match status.packages.iter().find(|view| view.name == *package) {
            Some(view) => with_leader(&status, view, &owner),
            None => Presence::Unknown("it has just been created".to_owned()),
        }
    };
    let node = &status.node;
    let result = |here: Option<bool>| json!({"package": package, "node": node, "here": here});
    match presence {
        Presence::Here => {
            out.say(&format!("package '{package}' runs here ({node})"));
            out.value(&result(Some(true)));
            Ok(())
        }
        Presence::NotHere(why) => {
            let text = format!("package '{package}' does not run here ({node}): {why}");
            Err(Failed::unmet(text).with_found(&result(Some(false))))
        }
        Presence::Unknown(why) => {
            let text = format!("cannot tell whether package '{package}' runs here ({node}): {why}");
            Err(Failed::unreachable(text).with_found(&result(None)))
        }
    }
}

/// A stale state proves nothing, but the keeper can still rule the node out.
fn without_leader(status: &Status) -> Presence {
    lease_problem(status).unwrap_or_else(|| Presence::Unknown("no leader is reachable".to_owned()))
}

fn with_leader(status: &Status, view: &PackageView, owner: &Owner) -> Presence {
    if view.state != StateWord::Running {
        return Presence::NotHere(format!("it is {}", view.state.word()));
    }
    match &owner.node {
        None => return Presence::NotHere("it has no owner".to_owned()),
        Some(node) if *node != status.node => return Presence::NotHere(format!("its owner is {node}")),
        Some(_) => {}
    }
    if view.token != Some(owner.token) {
        return Presence::NotHere("it is starting".to_owned());
    }
    if let Some(problem) = lease_problem(status) {
        return problem;
    }
    if owner.session != status.local.lease.session {
        return Presence::NotHere("it was started under an earlier lease of this node".to_owned());
    }
    if view.cannot_serve {
        return Presence::NotHere(view.reason.clone());
    }
    Presence::Here
}

/// The answer, unless the local keeper holds a lease.
fn lease_problem(status: &Status) -> Option<Presence> {
    if status.local.keeper_version.is_none() {
        return Some(Presence::Unknown("the agent is not connected to the keeper".to_owned()));
    }
    if !status.local.holds_lease() {
        return Some(Presence::NotHere("this node holds no lease".to_owned()));
    }
    None
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::api::local::Local;
    use crate::engine::model::state::Desired;
    use crate::engine::{LogIndex, SessionId, Token};
    use crate::keeper_protocol::LeaseView;
    use crate::package::{Millis, NodeName};

    /// The answer after `change` has been applied to a package that runs on this node.
    fn presence(change: impl FnOnce(&mut Status, &mut PackageView, &mut Owner)) -> Presence {
        let node = NodeName::new("n1").unwrap();
        let session = Some(SessionId(3));
        let mut owner = Owner { node: Some(node.clone()), token: Token(7), session };
        let mut view = PackageView {
            jobs: Vec::new(),
            name: PackageName::new("web").unwrap(),
            revision: LogIndex(1),
            desired: Desired::Running,
            state: StateWord::Running,
            owner: Some(node.clone()),
            token: Some(Token(7)),
            since: None,
            reason: String::new(),
            cannot_serve: false,
            still_serving: false,
            resources: Vec::new(),
            nodes: Vec::new(),
        };
        let lease = LeaseView { session, left: Millis(900), ..LeaseView::default() };
        let local = Local { keeper_version: Some("1".to_owned()), lease, ..Local::default() };
        let mut status = Status { applied: LogIndex(9), ..Status::without_cluster(node, local) };
        change(&mut status, &mut view, &mut owner);
        if status.stale { without_leader(&status) } else { with_leader(&status, &view, &owner) }
    }

    #[test]
    fn only_a_running_package_under_the_current_lease_is_here() {
        assert_matches!(presence(|_, _, _| ()), Presence::Here);
        for answer in [
            presence(|_, view, _| view.state = StateWord::Starting),
            presence(|_, view, _| view.state = StateWord::Stopping),
            presence(|_, view, _| view.state = StateWord::Moving),
            presence(|_, view, _| view.cannot_serve = true),
            presence(|_, _, owner| owner.node = NodeName::new("n2").ok()),
            presence(|_, _, owner| owner.token = Token(8)),
            presence(|_, _, owner| owner.session = Some(SessionId(2))),
            presence(|status, _, _| status.local.lease.left = Millis(0)),
            presence(|status, _, _| status.local.lease.over = true),
        ] {
            assert_matches!(answer, Presence::NotHere(_));
        }
    }

    #[test]
    fn the_answer_is_unknown_without_a_leader_or_a_keeper() {
        assert_matches!(presence(|status, _, _| status.stale = true), Presence::Unknown(_));
        assert_matches!(presence(|status, _, _| status.local.keeper_version = None), Presence::Unknown(_));
    }
}
