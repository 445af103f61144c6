//! Requests to a node's API socket, distinguishing those that were never sent from those with an unknown outcome.

use std::path::Path;
use std::time::Duration;

use pkgctl::api::types::Status;
use pkgctl::net::http::{Endpoint, HttpError};

#[derive(Debug)]
pub enum Response {
    /// A complete response.
    Answer { status: u16, body: Vec<u8> },
    /// The request was not sent.
    Unsent,
    /// The request was sent, but no response arrived in time.
    Lost,
}

/// A blocking client for use by one thread.
pub struct ApiClient {
    runtime: tokio::runtime::Runtime,
    within: Duration,
}

impl ApiClient {
    pub fn new(within: Duration) -> Self {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        Self { runtime: runtime.expect("a runtime for requests"), within }
    }

    pub fn request(&self, socket: &Path, method: &str, path: &str, body: Option<Vec<u8>>) -> Response {
        let endpoint = Endpoint::Unix(socket.to_owned());
        match self.runtime.block_on(endpoint.request_within(self.within, method, path, body)) {
            Ok(answer) => Response::Answer { status: answer.status, body: answer.body },
            Err(HttpError::Unreachable { .. }) => Response::Unsent,
            Err(HttpError::Lost { .. }) => Response::Lost,
        }
    }

    /// A node's view of the cluster, unless it is stale.
    pub fn status(&self, socket: &Path) -> Option<Status> {
        let Response::Answer { status: 200, body } = self.request(socket, "GET", "/v1/status", None) else {
            return None;
        };
        serde_json::from_slice::<Status>(&body).ok().filter(|status| !status.stale && status.cluster.is_some())
    }
}
