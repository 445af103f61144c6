//! Requests to a node's API socket, distinguishing those that were never sent from those with an unknown outcome.

use std::path::Path;
use std::time::Duration;

use pkgctl::api::types::Status;
use pkgctl::net::http::{Endpoint, HttpError};

#[derive(Debug)]
pub enum Said {
    /// A complete response.
    Answer { status: u16, body: Vec<u8> },
    /// The request was not sent.
    Unsent,
    /// The request was sent, but no response arrived in time.
    Lost,
}

/// A blocking client for use by one thread.
pub struct Asker {
    runtime: tokio::runtime::Runtime,
    within: Duration,
}

impl Asker {
    pub fn new(within: Duration) -> Self {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        Self { runtime: runtime.expect("a runtime for requests"), within }
    }

    pub fn ask(&self, socket: &Path, method: &str, path: &str, body: Option<Vec<u8>>) -> Said {
        let endpoint = Endpoint::Unix(socket.to_owned());
        match self.runtime.block_on(endpoint.request_within(self.within, method, path, body)) {
            Ok(answer) => Said::Answer { status: answer.status, body: answer.body },
            Err(HttpError::Unreachable { .. }) => Said::Unsent,
            Err(HttpError::Lost { .. }) => Said::Lost,
        }
    }

    /// A node's view of the cluster, unless it is stale.
    pub fn status(&self, socket: &Path) -> Option<Status> {
        let Said::Answer { status: 200, body } = self.ask(socket, "GET", "/v1/status", None) else { return None };
        serde_json::from_slice::<Status>(&body).ok().filter(|status| !status.stale && status.cluster.is_some())
    }
}
