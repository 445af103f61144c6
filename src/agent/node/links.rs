//! Probes the networks between this node and the other members, and reports the results with the configured `links`.

use std::time::Duration;

use futures::future::join_all;
use openraft::AsyncRuntime;

use super::{NodeEvent, NodeReports};
use crate::agent::context::{Context, Pass};
use crate::agent::event_loop::Event;
use crate::agent::platform::Platform;
use crate::agent::schedule::Task;
use crate::engine::apply::clip;
use crate::engine::network::links::{LinkReport, Path};
use crate::engine::{Command, NodeId, State};

/// The pause between two rounds of probes.
const ROUND_INTERVAL: Duration = Duration::from_secs(2);
/// A path that works gets a TLS handshake only in one of this many rounds.
const ROUNDS_PER_CONNECTION: u64 = 8;

#[derive(Debug, Default)]
pub(super) struct LinkWatch {
    /// The result of the latest round.
    report: Option<LinkReport>,
    rounds: u64,
    is_probing: bool,
}

impl LinkWatch {
    pub(super) fn probed(&mut self, report: LinkReport) {
        self.report = Some(report);
        self.rounds += 1;
        self.is_probing = false;
    }

    /// The paths on which the next round need not test TCP.
    fn connected(&self) -> Vec<Path> {
        if self.rounds.is_multiple_of(ROUNDS_PER_CONNECTION) {
            return Vec::new();
        }
        let paths = self.report.iter().flat_map(|report| &report.paths);
        paths.filter(|(_, state)| state.is_heard()).map(|(path, _)| *path).collect()
    }
}

impl<P: Platform> NodeReports<P> {
    pub(super) fn report_links(&mut self, pass: &Pass) {
        let node = self.cx.me;
        if !pass.is_current {
            return;
        }
        let Some(configured) = self.cx.platform.configured_links() else { return };
        let Some(has_links) = self.cx.read(|state| Some(!state.nodes.get(&node)?.links.is_empty())) else { return };
        if configured.is_empty() && !has_links {
            self.link_watch.report = Some(LinkReport::default());
        } else if !self.link_watch.is_probing {
            self.link_watch.is_probing = true;
            let connected = self.link_watch.connected();
            let pause = if self.link_watch.rounds == 0 { Duration::ZERO } else { ROUND_INTERVAL };
            let report = LinkReport { configured, ..LinkReport::default() };
            self.cx.spawn("link probes", |cx| async move {
                P::Rt::sleep(pause).await;
                let report = probe(&cx, report, &connected).await;
                cx.send(Event::Node(NodeEvent::LinksProbed(report)));
            });
        }
        if let Some(report) = &self.link_watch.report
            && self.cx.read(|state| is_due(state, node, report))
        {
            self.cx.propose(Task::Node("links"), Command::ReportLinks { node, report: report.clone() });
        }
    }
}

/// An unchanged report is due again once another member's report lets it confirm or remove a link.
fn is_due(state: &State, node: NodeId, report: &LinkReport) -> bool {
    let is_stored = state.link_reports.get(&node).unwrap_or(&LinkReport::default()) == report;
    !is_stored || state.nodes.get(&node).is_some_and(|member| member.links != state.links_after(node, report))
}

/// Completes a report that has only the configured links.
async fn probe<P: Platform>(cx: &Context<P>, mut report: LinkReport, connected: &[Path]) -> LinkReport {
    let confirmed = cx.read(|state| state.nodes.get(&cx.me).map(|member| member.links.clone())).unwrap_or_default();
    for &link in report.configured.iter().chain(&confirmed) {
        if let Err(why) = cx.platform.prepare_link(link) {
            report.unusable.insert(link, clip(&why));
        }
    }
    let paths = cx.read(|state| state.paths_to_probe(cx.me, &report));
    let probes = paths.into_iter().map(|path| async move {
        let state = cx.platform.probe_path(path, !connected.contains(&path)).await;
        (path, state)
    });
    report.paths = join_all(probes.collect::<Vec<_>>()).await;
    report
}
