//! HTTP/1.1 clients and servers over Unix sockets, TCP and TLS. The routes are in `api`.
//!
//! - `client`: JSON requests and streamed responses.
//! - `server`: serves a router on a stream or Unix socket, and identifies the caller.
//! - `slots`: which connection a full listener closes. `activity`: what each connection is doing.
//! - `plain`: the optional unauthenticated listeners.
//! - `outbound`: the client for servers outside the cluster. `webhook`: posts notifications with it.
//! - `unix`: the permissions of the agent's socket, and replacement of a stale one.
//! - `restart_marker`: tells local clients that the agent is restarting itself.

use std::fmt;
use std::net::SocketAddr;

use super::identity::Subject;

mod activity;
mod client;
mod login;
#[cfg(test)]
pub(crate) mod mock;
pub(super) mod outbound;
mod plain;
mod restart_marker;
mod server;
mod slots;
mod unix;
pub(crate) mod webhook;

pub(crate) use client::ANSWER_TIME_MAX;
pub use client::{CONNECT_TIME_MAX, Call, Endpoint, HttpError, HttpResponse, Lines};
pub use hyper::Method;
pub(crate) use login::Login;
pub use plain::serve_plain;
pub(crate) use plain::{bind_with_retry, serve_plain_on};
pub(crate) use restart_marker::RestartMarker;
pub(super) use server::serve_in;
pub use server::{serve_stream, serve_unix};
pub(super) use slots::{Slot, Slots};
pub use unix::{ApiSocket, SocketError};

/// The caller's identity, attached to every request as an extension.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Caller {
    /// A local process with access to the agent's socket.
    Local {
        /// The effective user of the process that connected.
        uid: u32,
    },
    /// A member or operator, authenticated by certificate.
    Remote(Subject),
    /// An unauthenticated client of a plain HTTP listener.
    Plain { from: SocketAddr },
}

impl fmt::Display for Caller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Caller::Local { uid } => write!(f, "user {uid}"),
            Caller::Remote(subject) => subject.fmt(f),
            Caller::Plain { from } => write!(f, "a client at {} (plain HTTP)", from.ip()),
        }
    }
}
