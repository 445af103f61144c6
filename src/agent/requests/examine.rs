//! Checks a package's prerequisites on all of its nodes concurrently, and looks for conflicts within the cluster.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use crate::agent::Agent;
use crate::agent::ask::{AgentRequest, AgentResponse};
use crate::agent::platform::Platform;
use crate::api::types::Examined;
use crate::engine::network::steering;
use crate::engine::{Feature, NodeId, State};
use crate::package::conflict::find_conflicts;
use crate::package::kind::DELAY_KEY;
use crate::package::need::Meaning;
use crate::package::{Conflict, Examination, NodeProblem, Package, ResourceName, Thing, addresses, needs};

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
        let (mut nodes, _) = futures::future::join(futures::future::join_all(asked), current).await;
        compare_images(&mut nodes);
        let cluster_conflicts = self.consensus.read(|state| cluster_conflicts(state, &package));
        for node in nodes.iter_mut() {
            node.findings.extend(cluster_conflicts.iter().cloned());
        }
        nodes
    }

    /// Checks the package on this node. Addresses, mounts and ports that this node's packages hold are not reported.
    pub(crate) async fn examine_here(&self, package: Package) -> Examination {
        let held: Vec<ResourceName> = {
            let held = addresses(&package).filter(|(_, address)| self.holds(*address));
            held.map(|(resource, _)| resource.clone()).collect()
        };
        let mounted: Vec<ResourceName> = {
            let all = needs(&package).into_iter().filter(|need| self.is_in_use_by_package(&need.thing));
            all.map(|need| need.resource).collect()
        };
        let is_follower =
            package.replicated().is_some_and(|(_, service)| service.capabilities().followers.contains(&self.name));
        let probes = self.consensus.read(|state| state.probes(&package, self.me));
        let outcomes = probes.iter().map(|probe| self.keeper_host.run_probe(&package.name, probe, false));
        let outcomes = futures::future::join_all(outcomes);
        let examination = self.platform.examine(package.clone(), self.consensus.read(cluster_addresses));
        let (mut examination, outcomes) = futures::future::join(examination, outcomes).await;
        let mount_points = self.consensus.read(|state| state.mount_points(&package));
        for need in needs(&package) {
            let is_about = |finding: &NodeProblem| finding.resource == need.resource && finding.key == need.key;
            if let Some(path) = need.path()
                && examination.findings.iter().any(is_about)
                && self.platform.leads_into(path, &mount_points).await
            {
                examination.findings.retain(|finding| !is_about(finding));
            }
        }
        examination.findings.retain(|finding| match finding.key.as_str() {
            "address" => !held.contains(&finding.resource),
            "device" | "mount" | "port" => !mounted.contains(&finding.resource),
            DELAY_KEY => !is_follower,
            _ => true,
        });
        for finding in probes.iter().zip(outcomes).filter_map(|(probe, outcome)| probe.finding(outcome)) {
            // A missing file also fails the probes that use it.
            if !examination.findings.iter().any(|known| known.prevents_start && known.resource == finding.resource) {
                examination.findings.push(finding);
            }
        }
        examination
    }

    /// Whether one of this node's packages uses the mount or port, according to its last report.
    fn is_in_use_by_package(&self, thing: &Thing) -> bool {
        let (Thing::Unmounted(_) | Thing::FreePort(_)) = thing else { return false };
        self.consensus.read(|state| {
            let mut owned = state.packages.values().filter(|p| p.is_owned_by(self.me));
            owned.any(|entry| {
                let reports = entry.report.iter().flat_map(|report| &report.resources);
                let up: Vec<_> = reports.filter(|one| one.state.is_up_or_failed()).map(|one| &one.name).collect();
                needs(&entry.definition).iter().any(|need| need.thing == *thing && up.contains(&&need.resource))
            })
        })
    }

    /// Whether a package that this node owns has the address.
    fn holds(&self, address: IpAddr) -> bool {
        self.consensus.read(|state| {
            let mut owned = state.packages.values().filter(|p| p.is_owned_by(self.me));
            owned.any(|entry| addresses(&entry.definition).any(|(_, held)| held == address))
        })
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
    let others = state.packages.values().map(|entry| &entry.definition);
    let routes = steering::routes_to_members(state, package);
    own.chain(routes).chain(find_conflicts(package, others, true).iter().map(Conflict::finding)).collect()
}

fn unexpected_response() -> String {
    "unexpected response from the node".to_owned()
}
