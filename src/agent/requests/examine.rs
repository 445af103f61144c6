//! Checks a package's prerequisites on all of its nodes concurrently, and looks for conflicts within the cluster.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures::future::{join, join_all};

use crate::agent::Agent;
use crate::agent::ask::{AgentRequest, AgentResponse};
use crate::agent::platform::Platform;
use crate::api::types::Examined;
use crate::engine::network::steering;
use crate::engine::scheduling::placement::requirements::Held;
use crate::engine::{NodeId, State};
use crate::package::Occasion;
use crate::package::conflict::find_conflicts;
use crate::package::examination::Meaning;
use crate::package::kind::DELAY_KEY;
use crate::package::{Conflict, Examination, NodeProblem, Package, ResourceName, addresses};

/// Slightly longer than a node's timeout for each of its checks.
const ANSWER_WITHIN: Duration = Duration::from_secs(10);
/// Timeout for catching up with the leader.
const CURRENT_WITHIN: Duration = Duration::from_secs(1);

/// The addresses of all nodes, on all links.
fn cluster_addresses(state: &State) -> Vec<IpAddr> {
    state.nodes.values().flat_map(|node| node.links.iter().chain([&node.address])).map(SocketAddr::ip).collect()
}

impl<P: Platform> Agent<P> {
    /// The findings of each of the package's nodes. Cluster-wide conflicts are reported for every node.
    pub(crate) async fn examined(&self, package: Package) -> Vec<Examined> {
        let package =
            if package.nodes.is_empty() { self.consensus.read(|state| state.with_members(&package)) } else { package };
        let asked = package.nodes.iter().map(|node| async {
            let member = self.consensus.read(|state| {
                let id = state.node_named(node)?;
                Some((id, state.session_of(id).is_some()))
            });
            let examination = match member {
                None => Err("the node is not a member of this cluster".to_owned()),
                Some((id, is_up)) => self.examine_on(id, is_up, &package).await,
            };
            let (unasked, examination) = match examination {
                Ok(examination) => (None, examination),
                Err(why) => (Some(why), Examination::default()),
            };
            let stranger = member.is_none();
            Examined {
                node: node.clone(),
                unasked,
                stranger,
                findings: examination.findings,
                advice: examination.advice,
            }
        });
        // Without a leader, fall back to the local state.
        let current = self.consensus.catch_up(CURRENT_WITHIN);
        let (mut nodes, _) = join(join_all(asked), current).await;
        compare_images(&mut nodes);
        let cluster_conflicts = self.consensus.read(|state| cluster_conflicts(state, &package));
        for node in nodes.iter_mut() {
            node.findings.extend(cluster_conflicts.iter().cloned());
        }
        nodes
    }

    /// Checks the package on this node. Addresses, mounts and ports that this node's packages hold are not reported.
    pub(crate) async fn examine_here(&self, package: Package) -> Examination {
        let (held, requirements, mount_points) = self.consensus.read(|state| {
            let held = Held::against(state, &package, self.me);
            let requirements = state.requirements(&package, self.me, &held);
            (held, requirements, state.mount_points(&package))
        });
        let checks = requirements.iter().map(|requirement| {
            self.keeper_host.check_requirement(&package.name, requirement, &mount_points, Occasion::Request)
        });
        let (outcomes, whole) = join(join_all(checks), self.examine_as_whole(&package, &held)).await;
        let (lookups, probes): (Vec<_>, Vec<_>) =
            requirements.iter().zip(outcomes).partition(|(requirement, _)| requirement.prerequisite().is_some());

        let mut examination = Examination::default();
        for (requirement, outcomes) in lookups {
            for outcome in outcomes {
                examination.add(requirement, outcome);
            }
        }
        examination.findings.extend(whole.findings);
        examination.advice.extend(whole.advice);
        // A device that is already mounted at the package's mount point yields the same finding for two keys.
        examination
            .findings
            .dedup_by(|later, earlier| later.resource == earlier.resource && later.what == earlier.what);
        for (requirement, outcomes) in probes {
            // A missing file also fails the probes that use it.
            if examination.findings.iter().any(|known| known.prevents_start && known.resource == requirement.resource) {
                continue;
            }
            for outcome in outcomes {
                examination.add(requirement, outcome);
            }
        }
        examination
    }

    /// The findings that belong to no single requirement.
    async fn examine_as_whole(&self, package: &Package, held: &Held) -> Examination {
        let mut examination = self.platform.examine(package.clone(), self.consensus.read(cluster_addresses)).await;
        let is_held = |name: &ResourceName| {
            addresses(package).any(|(resource, address)| resource == name && held.has_address(address))
        };
        let is_follower =
            package.replicated().is_some_and(|(_, service)| service.capabilities().followers.contains(&self.name));
        examination.findings.retain(|finding| match finding.key.as_str() {
            "address" => !is_held(&finding.resource),
            DELAY_KEY => !is_follower,
            _ => true,
        });
        examination
    }

    async fn examine_on(&self, node: NodeId, is_up: bool, package: &Package) -> Result<Examination, String> {
        if node == self.me {
            return Ok(self.examine_here(package.clone()).await);
        }
        // Avoid waiting for a timeout on a node that is known to be down.
        if !is_up {
            return Err("the node is down".to_owned());
        }
        match self.fencer.call_agent(node, &AgentRequest::Examine(Box::new(package.clone())), ANSWER_WITHIN).await? {
            AgentResponse::Examined(examination) => Ok(examination),
            // The node could not decode the request.
            AgentResponse::No { .. } => {
                Err("the node runs an older pkgctl that does not support this check".to_owned())
            }
            AgentResponse::Reached(_)
            | AgentResponse::Waits(_)
            | AgentResponse::Raft(_)
            | AgentResponse::Diagnosed(_)
            | AgentResponse::Files(_)
            | AgentResponse::Program(_) => Err(unexpected_response()),
            AgentResponse::HandedOver
            | AgentResponse::Fence(_)
            | AgentResponse::Log(_)
            | AgentResponse::Journal(_)
            | AgentResponse::Adopted(_)
            | AgentResponse::Lineage(_)
            | AgentResponse::Sync(_)
            | AgentResponse::RollOutput(_)
            | AgentResponse::Saved(_)
            | AgentResponse::GatewaysTested(_)
            | AgentResponse::OutlastsStall(_)
            | AgentResponse::Reloaded(_)
            | AgentResponse::Measured(_) => Err(unexpected_response()),
        }
    }
}

/// Replaces the reported image IDs with a finding on each node whose image differs from the first node's.
fn compare_images(nodes: &mut [Examined]) {
    let mut first = BTreeMap::new();
    for Examined { node, findings, .. } in nodes {
        findings.retain_mut(|finding| {
            let Meaning::ImageId(id) = finding.meaning() else { return true };
            let id = id.to_owned();
            let (other, expected) = first.entry(finding.resource.clone()).or_insert_with(|| (node.clone(), id.clone()));
            finding.what = format!("the image has ID {id:.12} on this node, but {expected:.12} on {other}");
            "pull or load the same image on every node".clone_into(&mut finding.remedy);
            id != *expected
        });
    }
}

/// Conflicts with members and other packages, for which the cluster would reject the package on any node.
fn cluster_conflicts(state: &State, package: &Package) -> Vec<NodeProblem> {
    let own = addresses(package).filter_map(|(resource, address)| {
        let node = state.node_at(address)?;
        Some(NodeProblem {
            resource: resource.clone(),
            key: "address".to_owned(),
            what: format!("{address} is the address of node {} itself", node.name),
            remedy: "use an address that is not assigned to any machine".to_owned(),
            wrong: true,
            prevents_start: true,
        })
    });
    let mut problems: Vec<NodeProblem> = own.chain(steering::routes_to_members(state, package)).collect();
    // The cluster has compared a stored definition with all others.
    if state.entry_with(package).is_none() {
        let others = state.packages.values().map(|entry| &entry.definition);
        problems.extend(find_conflicts(package, others, true).iter().map(Conflict::finding));
    }
    problems
}

fn unexpected_response() -> String {
    "unexpected response from the node".to_owned()
}
