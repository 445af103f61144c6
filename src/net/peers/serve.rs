//! The server side of a peer connection, which answers one request at a time.

use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::timeout;

use super::{BODY_MAX_BYTES, reply};
use crate::engine::NodeId;
use crate::net::frame::{self, FrameError};
use crate::net::identity::Subject;
use crate::net::listener::Standing;
use crate::net::removed::Removed;
use crate::raft::peers::{PeerCall, PeerService};

/// The timeout for sending or receiving one frame.
const FRAME_TIME_MAX: Duration = Duration::from_secs(60);

/// Why a member's connection ended before the member closed it.
#[derive(Debug, thiserror::Error)]
pub enum ConnectionError {
    /// An I/O error or an invalid frame.
    #[error(transparent)]
    Frame(#[from] FrameError),
    #[error("a frame transfer timed out after {FRAME_TIME_MAX:?}")]
    Stuck,
    /// A call that this version does not know.
    #[error("the peer sent request type {0}, which this version of pkgctl does not support")]
    UnknownCall(u8),
}

async fn in_time<T>(work: impl Future<Output = Result<T, FrameError>>) -> Result<T, ConnectionError> {
    Ok(timeout(FRAME_TIME_MAX, work).await.map_err(|_| ConnectionError::Stuck)??)
}

/// Sends a refusal with its reason.
pub async fn refuse(stream: &mut (impl AsyncWrite + Unpin), why: &str) -> Result<(), ConnectionError> {
    in_time(frame::write(stream, reply::REFUSED, why.as_bytes())).await
}

/// Notifies a node that it was permanently removed.
pub(crate) async fn turn_away(stream: &mut (impl AsyncWrite + Unpin), removed: Removed) -> Result<(), ConnectionError> {
    in_time(frame::write(stream, reply::REMOVED, removed.to_text().as_bytes())).await
}

/// The refusal message for a non-member.
pub(crate) fn not_a_member(who: &Subject) -> String {
    format!("{who} is not a member of this cluster")
}

/// Accepts node `from` and answers its requests until it disconnects or is no longer a member.
pub async fn serve<P: PeerService>(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    from: NodeId,
    service: &P,
    standing: impl Fn() -> Standing,
) -> Result<(), ConnectionError> {
    in_time(frame::write(stream, reply::OK, &[])).await?;
    // No timeout: idle connections are pooled, and TCP keepalive detects dead peers.
    while let Some(header) = next(stream).await? {
        let body = in_time(frame::read_body(stream, header)).await?;
        match standing() {
            Standing::Known => {}
            Standing::Unknown => return refuse(stream, &not_a_member(&Subject::Node(from))).await,
            Standing::TooOld(why) => return refuse(stream, &why).await,
            Standing::Removed(removed) => return turn_away(stream, removed).await,
        }
        let call = match PeerCall::try_from(header.kind) {
            Ok(call) => call,
            Err(unknown) => {
                let ended = ConnectionError::UnknownCall(unknown);
                refuse(stream, &ended.to_string()).await?;
                return Err(ended);
            }
        };
        let answer = service.serve(from, call, body).await;
        in_time(frame::write(stream, reply::OK, &answer)).await?;
    }
    Ok(())
}

async fn next(stream: &mut (impl AsyncRead + AsyncWrite + Unpin)) -> Result<Option<frame::Header>, ConnectionError> {
    match frame::read_header(stream, |_| BODY_MAX_BYTES).await {
        Ok(header) => Ok(header),
        Err(e @ FrameError::TooLarge { .. }) => {
            refuse(stream, &e.to_string()).await?;
            Err(e.into())
        }
        Err(e @ (FrameError::CutOff | FrameError::Stream(_))) => Err(e.into()),
    }
}
