//! The TCP listeners on this node's `links`. An address that cannot be bound never keeps the agent from running.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::time::sleep;

use super::platform::HostPlatform;
use super::tasks::Tasks;
use super::warnings::Topic;
use crate::agent::Agent;
use crate::blocking;
use crate::engine::network::links::{Path, PathState};
use crate::host::netlink::egress;
use crate::net::link_probe::LinkProber;
use crate::net::listener::Listener;

const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Serves the configured links, and the other registered ones until the cluster has removed them.
pub(super) fn listen<F>(
    tasks: &mut Tasks,
    agent: &Agent<HostPlatform>,
    configured: &[SocketAddr],
    serve: impl Fn(Listener) -> F + Clone + Send + Sync + 'static,
) where
    F: Future<Output = ()> + Send + 'static,
{
    for &address in configured {
        let agent = agent.clone();
        let serve = serve.clone();
        tasks.essential("link listener", async move { serve(bind(&agent, address).await).await });
    }
    for address in registered(agent).into_iter().filter(|address| !configured.contains(address)) {
        let agent = agent.clone();
        let serve = serve.clone();
        tasks.essential("link listener", async move {
            let serving = async { serve(bind(&agent, address).await).await };
            tokio::select! {
                () = serving => return,
                () = removal(&agent, address) => agent.platform.warnings.set(Topic::Listener(address), None),
            }
            std::future::pending::<()>().await;
        });
    }
}

fn registered(agent: &Agent<HostPlatform>) -> Vec<SocketAddr> {
    agent.consensus.read(|state| state.nodes.get(&agent.me).map(|member| member.links.clone())).unwrap_or_default()
}

async fn removal(agent: &Agent<HostPlatform>, address: SocketAddr) {
    while registered(agent).contains(&address) {
        sleep(RETRY_INTERVAL).await;
    }
}

/// Retries until the port is free, and warns meanwhile.
async fn bind(agent: &Agent<HostPlatform>, address: SocketAddr) -> Listener {
    let warnings = &agent.platform.warnings;
    loop {
        match Listener::bind(address) {
            Ok(listener) => {
                warnings.set(Topic::Listener(address), None);
                return listener;
            }
            Err(error) => {
                let text = format!("{error}; until the port is free, Raft cannot use this address in `links`");
                warnings.set(Topic::Listener(address), Some(text));
            }
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// Probes a path. A link that leaves through the interface of the `listen` network fails together with it.
pub(super) async fn probe(prober: &LinkProber, path: Path, tests_tcp: bool) -> PathState {
    let state = prober.probe(path, tests_tcp).await;
    let Some(listen) = prober.listen_address(path.peer) else { return state };
    // A cluster on one machine has no networks to tell apart.
    if state != PathState::Works || path.to == listen || path.to.ip().is_loopback() {
        return state;
    }
    let compare = move || egress::have_same_interface(path.to.ip(), listen.ip());
    match blocking::run(format!("route from {} to {}", path.from, path.to), compare).await {
        Ok(false) => PathState::Works,
        Ok(true) | Err(_) => PathState::SharesListen,
    }
}
