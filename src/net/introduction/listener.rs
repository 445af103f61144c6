//! The listening side of an introduction: a member that issues a token, or a node that is invited. `channel` is the
//! keying material exported by the stream's TLS connection.

use std::future::Future;
use std::net::SocketAddr;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::timeout;

use super::proof::{BYTES, Purpose, Side, Transcript};
use super::refusal::Refusal;
use super::{
    Invitation, MESSAGE_MAX_BYTES, MESSAGE_TIME_MAX, Newcomer, OTHER_SECRET, SharedSecret, TOKEN_TIME_MAX, ToCaller,
    ToListener, VERSION, out_of_turn,
};
use crate::net::join::{TalkError, receive_message, send_message};
use crate::net::random;

/// Supplies a member's shared secret and join tokens. The agent implements it.
pub trait Tokens: Send + Sync + 'static {
    /// This node's shared secret, if one is configured.
    ///
    /// # Errors
    /// Why the secret is unusable, for this node's log.
    fn secret(&self) -> Result<Option<SharedSecret>, String>;

    /// Issues an ordinary join token to a peer that has proved the secret.
    ///
    /// # Errors
    /// A message for the peer's operator.
    fn token(&self, there: SocketAddr) -> impl Future<Output = Result<String, String>> + Send;
}

/// Serves a request for a join token. If the request is refused, returns the reason for the log.
///
/// # Errors
/// The exchange ended without a reply.
pub async fn serve_asker<T: Tokens>(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    channel: [u8; BYTES],
    there: SocketAddr,
    tokens: &T,
) -> Result<Option<String>, TalkError> {
    let secret = tokens.secret();
    if let Some(why) = prove(stream, channel, Purpose::Join, secret).await? {
        return Ok(Some(why));
    }
    let late = || Err("the cluster timed out issuing a join token; try again in a moment".to_owned());
    let (answer, refused) = match timeout(TOKEN_TIME_MAX, tokens.token(there)).await.unwrap_or_else(|_| late()) {
        Ok(token) => (ToCaller::Token { token }, None),
        Err(why) => (ToCaller::Refused { why: why.clone() }, Some(why)),
    };
    send_message(stream, &answer).await?;
    Ok(refused)
}

/// Reads the caller's first message and replies `Busy`, so that it retries.
pub(crate) async fn put_off(stream: &mut (impl AsyncRead + AsyncWrite + Unpin)) -> Result<(), TalkError> {
    receive_message::<ToListener>(stream, MESSAGE_MAX_BYTES, MESSAGE_TIME_MAX).await?;
    send_message(stream, &ToCaller::Busy {}).await
}

/// The result of authenticating an inviter.
#[derive(Debug)]
pub enum Invited {
    /// The caller proved the secret and sent this invitation. It is waiting for the result.
    Here(Invitation),
    /// The caller was refused for this reason.
    Not(String),
}

/// Authenticates an inviter and receives its invitation.
///
/// # Errors
/// The exchange ended without a reply.
pub async fn serve_inviter(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    channel: [u8; BYTES],
    secret: Result<Option<SharedSecret>, String>,
) -> Result<Invited, TalkError> {
    if let Some(why) = prove(stream, channel, Purpose::Invite, secret).await? {
        return Ok(Invited::Not(why));
    }
    match receive_message(stream, MESSAGE_MAX_BYTES, TOKEN_TIME_MAX).await? {
        ToListener::Invitation(invitation) => Ok(Invited::Here(invitation)),
        ToListener::Hello { .. } | ToListener::Proof { .. } => out_of_turn(),
    }
}

/// Sends the result of the join to the inviter.
pub(super) async fn send_outcome(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    outcome: Result<Newcomer, String>,
) -> Result<(), TalkError> {
    send_message(stream, &outcome.map_or_else(|why| ToCaller::Refused { why }, ToCaller::Joined)).await
}

/// Exchanges proofs, starting with the caller's. On failure, sends a refusal and returns the reason.
async fn prove(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    channel: [u8; BYTES],
    serves: Purpose,
    secret: Result<Option<SharedSecret>, String>,
) -> Result<Option<String>, TalkError> {
    let ToListener::Hello { version, purpose, nonce: caller } =
        receive_message(stream, MESSAGE_MAX_BYTES, MESSAGE_TIME_MAX).await?
    else {
        return out_of_turn();
    };
    let secret = match check_hello(version, purpose, serves, secret) {
        Ok(secret) => secret,
        Err((for_caller, for_log)) => {
            send_message(stream, &ToCaller::Refused { why: for_caller }).await?;
            return Ok(Some(for_log));
        }
    };
    let transcript = Transcript { purpose, channel, caller, listener: random::bytes() };
    send_message(stream, &ToCaller::Challenge { nonce: transcript.listener }).await?;
    let ToListener::Proof { mac } = receive_message(stream, MESSAGE_MAX_BYTES, MESSAGE_TIME_MAX).await? else {
        return out_of_turn();
    };
    if !transcript.proves(&secret, Side::Caller, &mac) {
        send_message(stream, &ToCaller::Refused { why: OTHER_SECRET.to_owned() }).await?;
        return Ok(Some("the peer does not have this node's secret".to_owned()));
    }
    send_message(stream, &ToCaller::Proof { mac: transcript.prove(&secret, Side::Listener) }).await?;
    Ok(None)
}

/// Validates the hello and returns the secret. An error has one message for the caller and one for the local log.
fn check_hello(
    version: u32,
    purpose: Purpose,
    serves: Purpose,
    secret: Result<Option<SharedSecret>, String>,
) -> Result<SharedSecret, (String, String)> {
    let both = |why: String| (why.clone(), why);
    if version != VERSION {
        let why = format!(
            "the nodes use different versions of the shared-secret join protocol ({version} and {VERSION}): \
                 install the same pkgctl release on both"
        );
        return Err(both(why));
    }
    match (purpose, serves) {
        (Purpose::Join, Purpose::Join) | (Purpose::Invite, Purpose::Invite) => {}
        (Purpose::Join, Purpose::Invite) => return Err(both(Refusal::InNoCluster.encode())),
        (Purpose::Invite, Purpose::Join) => return Err(both("the invited node is already in a cluster".to_owned())),
    }
    match secret {
        Ok(Some(secret)) => Ok(secret),
        Ok(None) => Err(both(
            "the contacted node has no secret: copy /etc/pkgctl/secret to it (DIR/etc/pkgctl/secret with `pkgctl \
             serve DIR`; `pkgctl cluster secret` creates the file), or use a join token: run `pkgctl cluster token` on \
             a member, then `pkgctl cluster join TOKEN` on the new node"
                .to_owned(),
        )),
        Err(why) => Err(("the contacted node cannot use its secret file; see the agent's log there".to_owned(), why)),
    }
}
