//! The search for a Redis server that pkgctl did not start. A controller sees only the processes of its own PID namespace, so it
//! asks its agent, and gets the result with its guidance.

use std::fmt;
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

/// The running server that has a resource's data.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ServerSearch {
    /// There is none. An agent of 0.7.0 does not search, so this is the default.
    #[default]
    Nothing,
    /// The controller has not asked, or the search did not complete.
    Pending,
    Found {
        process: i32,
        address: ServerAddress,
    },
    /// The reason, with its remedy.
    Ambiguous(String),
}

/// Where a server accepts connections.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ServerAddress {
    Tcp(SocketAddr),
    Unix(String),
}

impl fmt::Display for ServerAddress {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp(address) => address.fmt(formatter),
            Self::Unix(path) => path.fmt(formatter),
        }
    }
}
