//! Runs a cluster member: Raft, the keeper connection, the agent and the listeners.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use futures::FutureExt;
use futures::future::select_all;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{Mutex, mpsc};
use tokio::time::timeout;

use super::admission::Admission;
use super::calls::Calls;
use super::connections::{self, Inbox};
use super::history::{self, HISTORY_DIR, Retention};
use super::local_api::LocalApi;
use super::metrics::TimedDisk;
use super::platform::HostPlatform;
use super::shared_port;
use super::standalone::{self, Local, RestartReason};
use super::tasks::Tasks;
use super::timing::Timing;
use super::warnings::Topic;
use super::{DiskFailed, Ended, Start, ca_rotation, erase, links, logs, notify, plain, removal, timing, witness};
use crate::agent::{Agent, Parts};
use crate::api::figures::Figures;
use crate::api::routes::{local_routes, routes};
use crate::config::Config;
use crate::config::notify::Target;
use crate::engine::lease::Rules;
use crate::engine::model::state::Node;
use crate::engine::network::connections::List;
use crate::host::clock::wall_now;
use crate::host::keeper_link::{self, KeeperStart};
use crate::net::identity::credentials::fingerprint;
use crate::net::identity::{Credentials, Subject};
use crate::net::listener::{Listener, PortServices, Standing, UserCheck};
use crate::net::peers::TlsPeers;
use crate::net::removed::Removed;
use crate::net::tls::{self, ServerTls};
use crate::raft::{Consensus, Options};

const _: () = assert!(
    crate::config::SNAPSHOT_PERIOD_DEFAULT == crate::raft::compact::SNAPSHOT_PERIOD_DEFAULT,
    "what the file's reader says is the default is it"
);

/// Timeout for transferring leadership before this agent exits.
const HAND_OVER_WITHIN: Duration = Duration::from_secs(2);

/// Timeout for notifying key watchers that this agent is exiting.
const WATCHES_END_WITHIN: Duration = Duration::from_millis(500);

/// How long the keeper of a removed node may take to clean up and exit. The kernel has already enforced its lease.
pub(super) const KEEPER_ENDS_WITHIN: Duration = Duration::from_secs(30);

/// Runs as a member until SIGTERM, SIGINT, a change of membership or timing, or a fatal error.
pub(super) async fn run(mut start: Start, credentials: Arc<Credentials>, mut local_api: LocalApi) -> Result<Ended> {
    let Subject::Node(me) = credentials.bearer().subject.clone() else {
        bail!(
            "the certificate in {} is a client certificate, not a node certificate",
            start.places.state_dir().display()
        );
    };
    let state_dir = start.places.state_dir();
    let Some(identity) = crate::raft::identity(&state_dir)? else {
        bail!(
            "{} contains this node's certificate but not its store of cluster state. Starting empty under the old id \
             could lose acknowledged writes: move the directory away, run `pkgctl cluster remove` for this node on \
             another member, and join again with `pkgctl cluster join`",
            state_dir.display()
        );
    };
    let timing = Timing::read(&state_dir, identity.profile);
    let profile = timing.profile;
    let peers = TlsPeers::new(credentials.clone(), profile.into());
    let figures = Figures::default();
    let targets: Arc<[Target]> = start.config.notify.clone().into();
    let disk = Arc::new(TimedDisk::new(figures.syncs.clone()));
    let snapshot_period = start.config.snapshot_period;
    let options = Options {
        disk,
        snapshot_period,
        profile: Some(profile),
        witness: timing.witness,
        ..Options::new(state_dir.clone())
    };
    let consensus = Consensus::start(options, peers.clone()).await?;
    let member = consensus.read(|state| state.nodes.get(&me).cloned());
    // Force-standalone registers this one, because the nodes may have been renumbered.
    let configured_address = start.listen;
    let registered_address = member.as_ref().map_or(start.listen, |member| member.address);
    let ignored_settings = member.and_then(|member| keep_registered_address(&mut start, &member));
    let link = keeper_link::open(KeeperStart {
        places: start.places.clone(),
        scheduling: start.config.scheduling,
        agent_grace: start.config.agent_grace,
        watchdog: start.config.watchdog.clone().map(|path| (path, start.config.watchdog_timeout)),
        start: start.start_keeper,
    });
    let platform = HostPlatform::new(&start, registered_address, figures.clone(), targets.clone(), peers.clone());
    let invalid = start.config_problem.clone().map(|problem| (Topic::InvalidConfiguration, problem));
    if let Some((topic, warning)) = invalid.or(ignored_settings) {
        platform.warnings.set(topic, Some(warning));
    }
    let name = start.name.clone();
    let address = start.listen;
    let rules = Rules::ALL;
    let peers_too = peers.clone();
    let link_too = link.clone();
    let http = start.config.http_listen.map(|http| http_address(http, address));
    let parts = Parts { me, name, address, http, platform, peers, consensus, keeper: link, rules };
    let agent = Agent::start(parts);
    let router = routes(agent.clone());
    let (restart_requests, mut ordered) = mpsc::channel(1);
    let local = Local {
        agent: agent.clone(),
        peers: peers_too.clone(),
        state_dir: state_dir.clone(),
        address: configured_address,
        links: start.config.links.clone(),
        restart_requests,
        given: Arc::default(),
    };
    local_api.set_router(router.clone().merge(local_routes(local)).merge(erase::member_route(start.places.clone())));
    let listener = match shared_port::holder(&start.places) {
        Some(holder) => {
            let names = credentials.authorities().map(|authority| tls::cluster_name(&fingerprint(authority)));
            Listener::shared(shared_port::connections(&holder, names))
        }
        None => Listener::bind(start.listen)?,
    };
    let (inbox, received) = Inbox::new();
    let services = PortServices {
        admits: admits(&agent),
        peers: Arc::new(Calls { agent: agent.clone(), connections: inbox }),
        join: Arc::new(Admission { agent: agent.clone(), address: start.listen, secret: start.places.secret_file() }),
        router,
    };
    let mut tasks = Tasks::new(agent.platform.warnings.clone());
    let tls = ServerTls::new(&credentials)?;
    let user_check = user_check(&agent);
    let serve =
        move |listener: Listener| listener.serve_checking_users(tls.clone(), services.clone(), user_check.clone());
    tasks.essential("cluster listener", serve(listener));
    links::listen(&mut tasks, &agent, &start.config.links, serve);
    tasks.essential("link probe responder", agent.platform.prober.clone().answer_probes());
    plain::serve(&mut tasks, &start, &agent, &agent.platform.warnings);
    track_connections(&mut tasks, agent.clone(), peers_too.clone(), received);
    let deliveries = start_reporting(&mut tasks, &start, &agent, figures, targets);
    let rolling = agent.clone();
    let places = start.places.clone();
    tasks.optional("roll driver", move || super::roll::follow(rolling.clone(), places.clone()));
    start.systemd.ready();
    tracing::info!(node = %start.name, id = %me, listen = %start.listen, "started as a member of the cluster");
    let outcome = tokio::select! {
        result = wait_for_shutdown(&agent) => result.map(|()| None),
        record = removal::wait_until_removed(&agent, &peers_too, &state_dir) => Ok(Some(RestartReason::Leave(record))),
        other = timing::changed(&agent, timing) => Ok(Some(RestartReason::Timing(other))),
        () = ca_rotation::identity_replaced(&agent, &credentials, &start.places) => Ok(Some(RestartReason::Identity)),
        // The agent has taken over, or the disk of a pair's node has room again.
        () = agent.restart_required() => Ok(Some(RestartReason::Takeover)),
        (task, ..) = select_all([tasks.failed().boxed(), agent.task_failed().boxed(), local_api.failed().boxed()]) => {
            Err(anyhow!("the agent's {task} has crashed, so the agent exits to be restarted; please report this bug"))
        }
        // The local API holds the sender.
        Some(order) = ordered.recv() => Ok(Some(order)),
    };
    if matches!(outcome, Ok(Some(_))) {
        // Announced first, so that no command sends a change to an agent that is about to drop the connection.
        local_api.announce_restart();
    }
    // The next leader would repeat a notification that is sent but not recorded. Without quorum, none can be recorded.
    let lacks_quorum = matches!(outcome, Ok(Some(RestartReason::Alone(_) | RestartReason::Takeover)));
    let _no_deliveries = if lacks_quorum { None } else { notify::pause(&deliveries).await };
    match &outcome {
        Ok(Some(RestartReason::Leave(record))) => {
            record.keep(&state_dir)?;
            witness::unmark(&start.places)?;
            tracing::warn!("{}", record.message());
        }
        Ok(Some(RestartReason::Alone(_) | RestartReason::Takeover)) => {}
        Ok(Some(RestartReason::Timing(timing))) => {
            timing.write(&state_dir)?;
            tracing::info!("the cluster timing changed to {timing}: restarting the agent to apply it");
            hand_over(&agent).await;
        }
        Ok(Some(RestartReason::Identity)) => {
            tracing::info!("restarting the agent for the next step of the CA rotation");
            hand_over(&agent).await;
        }
        Ok(None) | Err(_) => {
            start.systemd.stopping();
            hand_over(&agent).await;
        }
    }
    agent.consensus.end_watches(WATCHES_END_WITHIN).await;
    drop(tasks);
    agent.consensus.shutdown().await;
    let end_keeper = async |why: String| {
        link_too.close();
        keeper_link::end_keeper(&start.places.keeper_socket(), why, KEEPER_ENDS_WITHIN).await;
    };
    match outcome? {
        None => return Ok(Ended::Stopped),
        Some(RestartReason::Timing(_) | RestartReason::Takeover | RestartReason::Identity) => {}
        Some(RestartReason::Leave(record)) => end_keeper(record.message()).await,
        Some(RestartReason::Alone(staged)) if agent.consensus.log_end()?.is_where(&staged.end) => {
            end_keeper("this node is becoming a standalone cluster".to_owned()).await;
            staged.commit(&state_dir)?;
            standalone::finish(&state_dir)?;
        }
        Some(RestartReason::Alone(_)) => {
            tracing::warn!(
                "cancelled the switch to standalone: a leader contacted this node in the meantime. This node stays in \
                 its original cluster"
            );
            standalone::discard(&state_dir)?;
        }
    }
    // The first announcement may have expired while the keeper ended.
    local_api.announce_restart();
    Ok(Ended::MustRestart)
}

fn track_connections(
    tasks: &mut Tasks,
    agent: Agent<HostPlatform>,
    peers: TlsPeers,
    received: mpsc::Receiver<Vec<List>>,
) {
    let received = Arc::new(Mutex::new(received));
    tasks.optional("connection tracker", move || connections::track(agent.clone(), peers.clone(), received.clone()));
}

/// Starts the tasks that only record and report.
fn start_reporting(
    tasks: &mut Tasks,
    start: &Start,
    agent: &Agent<HostPlatform>,
    figures: Figures,
    targets: Arc<[Target]>,
) -> notify::Deliveries {
    let places = start.places.clone();
    let keep = Retention { age: start.config.history_age.duration(), bytes: u64::from(start.config.history_mib) << 20 };
    let consensus = agent.consensus.clone();
    tasks.optional("log rotation", move || {
        let consensus = consensus.clone();
        logs::maintain(places.clone(), keep.age, move || {
            consensus.read(|state| state.packages.keys().cloned().collect())
        })
    });
    let consensus = agent.consensus.clone();
    let history_dir = start.places.state_dir().join(HISTORY_DIR);
    let warnings = agent.platform.warnings.clone();
    tasks.optional("history writer", move || {
        history::follow(consensus.clone(), history_dir.clone(), keep, figures.clone(), warnings.clone())
    });
    let notifying = agent.clone();
    let state_dir = start.places.state_dir();
    let deliveries = notify::Deliveries::default();
    let delivering = deliveries.clone();
    tasks.optional("notifier", move || {
        notify::follow(notifying.clone(), targets.clone(), state_dir.clone(), delivering.clone())
    });
    let recording = agent.clone();
    tasks.optional("outage detector", move || recording.clone().record_outages());
    let timing = agent.clone();
    tasks.optional("timer monitor", move || super::timers::follow(timing.clone()));
    let watching = agent.clone();
    tasks.optional("service monitor", move || super::service::watch(watching.clone()));
    deliveries
}

/// An agent that restarts keeps listening where the other members expect it, unless the machine no longer has that address.
/// After a boot, the configured address applies, so that nodes can be renumbered. Returns a warning if agent.toml differs.
fn keep_registered_address(start: &mut Start, member: &Node) -> Option<(Topic, String)> {
    let warning = ignored_settings_warning(member, &start.config, start.listen)?;
    if start.listen == member.address {
        return Some((Topic::Configuration, warning));
    }
    if start.is_restart && std::net::UdpSocket::bind((member.address.ip(), 0)).is_ok() {
        start.listen = member.address;
    }
    let effect = "The file is not a valid configuration for this member, which is unreachable after a reboot";
    Some((Topic::InvalidConfiguration, format!("{warning}. {effect}")))
}

/// A warning if settings that apply only at join time differ from the member's registered values.
fn ignored_settings_warning(member: &Node, config: &Config, listen: SocketAddr) -> Option<String> {
    let others =
        [("name", config.name.as_ref().is_some_and(|name| *name != member.name)), ("listen", listen != member.address)];
    let others: Vec<&str> = others.into_iter().filter(|(_, is_other)| *is_other).map(|(key, _)| key).collect();
    let name = &member.name;
    (!others.is_empty()).then(|| {
        format!(
            "agent.toml has changed ({}) since this node joined as {name} at {}, and the cluster still uses the \
             original values. Revert the change, or run `pkgctl cluster remove {name}` on another node and join this \
             one again",
            others.join(" and "),
            member.address
        )
    })
}

/// The advertised address of the plain HTTP listener. A wildcard IP is replaced with that of `listen`.
pub(super) fn http_address(given: SocketAddr, listen: SocketAddr) -> SocketAddr {
    if given.ip().is_unspecified() { SocketAddr::new(listen.ip(), given.port()) } else { given }
}

/// Transfers leadership if possible, so that the cluster accepts writes while this agent is down.
async fn hand_over(agent: &Agent<HostPlatform>) {
    let status = agent.consensus.status();
    if !status.is_leader() || status.voters.len() < 2 {
        return;
    }
    match timeout(HAND_OVER_WITHIN, agent.consensus.step_down()).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => tracing::info!("cannot transfer leadership: {error}"),
        Err(_elapsed) => tracing::info!("no other node took over leadership within {HAND_OVER_WITHIN:?}"),
    }
}

/// Authorizes TLS peers: members by ID and operators by name.
fn admits(agent: &Agent<HostPlatform>) -> crate::net::listener::Admits {
    let agent = agent.clone();
    let consensus = agent.consensus.clone();
    Arc::new(move |subject| match subject {
        Subject::Node(id) => match consensus.read(|state| state.removed(*id)) {
            None => agent.too_old(*id).map_or(Standing::Known, Standing::TooOld),
            Some(index) => Standing::Removed(Removed { cluster: consensus.identity().cluster, node: *id, index }),
        },
        Subject::Client(name) if consensus.read(|state| state.admits_operator(name)) => Standing::Known,
        Subject::Client(_) => Standing::Unknown,
    })
}

/// Refuses a remote user's certificate once it has expired or was replaced, even on an open connection.
fn user_check(agent: &Agent<HostPlatform>) -> UserCheck {
    let consensus = agent.consensus.clone();
    Arc::new(move |name, certificate| {
        wall_now() <= certificate.expires && consensus.read(|state| state.accepts_user_key(name, &certificate.key))
    })
}

async fn wait_for_shutdown(agent: &Agent<HostPlatform>) -> Result<()> {
    let mut terminate = signal(SignalKind::terminate()).context("cannot listen for signals")?;
    let mut interrupt = signal(SignalKind::interrupt()).context("cannot listen for signals")?;
    tokio::select! {
        _ = terminate.recv() => Ok(()),
        _ = interrupt.recv() => Ok(()),
        failure = agent.retired() => {
            let why = format!("this node has taken itself out of service and released its packages to other nodes: {}", failure.why);
            if failure.disk { Err(DiskFailed(why).into()) } else { bail!(why) }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::Nonce;
    use crate::package::NodeName;

    #[test]
    fn warning_names_the_settings_changed_since_the_join() {
        let [listen, other]: [SocketAddr; 2] = ["10.0.0.1:7420", "10.0.0.9:7420"].map(|text| text.parse().unwrap());
        let [n1, n9] = ["n1", "n9"].map(|name| NodeName::new(name).unwrap());
        let member = Node { name: n1.clone(), address: listen, links: Vec::new(), request: Nonce(1), witness: false };
        let config = |name: Option<&NodeName>, links| Config { name: name.cloned(), links, ..Config::default() };
        assert_eq!(
            ignored_settings_warning(&member, &config(None, Vec::new()), listen),
            None,
            "the host's name is none of the file's"
        );
        assert_eq!(ignored_settings_warning(&member, &config(Some(&n1), Vec::new()), listen), None);
        assert_eq!(ignored_settings_warning(&member, &config(None, vec![other]), listen), None, "links can change");
        let said = ignored_settings_warning(&member, &config(Some(&n9), vec![other]), other).unwrap();
        assert!(said.contains("(name and listen)") && said.contains("cluster remove n1"), "{said}");
    }
}
