//! The shared-secret handshake with a peer that lacks the secret: messages to a member, to a node that awaits an
//! invitation, and replies to the caller. Also the secret file.

use std::net::SocketAddr;

use pkgctl::engine::base::codec;
use pkgctl::engine::{ClusterId, NodeId};
use pkgctl::net::frame;
use pkgctl::net::introduction::{
    Invitation, Invited, Newcomer, Purpose, SharedSecret, Side, ToCaller, ToListener, Tokens, Transcript, VERSION,
    serve_asker, serve_inviter,
};
use pkgctl::package::NodeName;

use super::http::run_with_timeout;
use super::{split_selector, with_selector};

const SECRET: [u8; 32] = [7; 32];
const CHANNEL: [u8; 32] = [1; 32];

/// Panics if it is asked for a token. No input can prove the secret, because each handshake has a new nonce.
struct StubService;

impl Tokens for StubService {
    fn secret(&self) -> Result<Option<SharedSecret>, String> {
        Ok(Some(SharedSecret::of(SECRET)))
    }

    async fn token(&self, _: SocketAddr) -> Result<String, String> {
        panic!("a token for somebody who cannot have proved the secret")
    }
}

/// The first byte selects a connection to either kind of listener, a listener's reply, or the text of a secret.
pub fn run(bytes: &[u8]) -> bool {
    let (which, rest) = split_selector(bytes);
    let mut response = Vec::new();
    let answered = match which % 4 {
        0 => {
            let mut stream = tokio::io::join(rest, &mut response);
            let there = SocketAddr::from(([10, 0, 0, 9], 50_000));
            matches!(run_with_timeout(serve_asker(&mut stream, CHANNEL, there, &StubService)), Some(Ok(Some(_))))
        }
        1 => {
            let mut stream = tokio::io::join(rest, &mut response);
            match run_with_timeout(serve_inviter(&mut stream, CHANNEL, StubService.secret())) {
                Some(Ok(Invited::Here(invitation))) => panic!("taken without a proof: {invitation:?}"),
                Some(Ok(Invited::Not(_))) => true,
                Some(Err(_)) | None => false,
            }
        }
        2 => codec::decode::<ToCaller>(rest).is_ok(),
        _ => String::from_utf8_lossy(rest).parse::<SharedSecret>().is_ok_and(|secret| {
            assert_eq!(secret.text().parse(), Ok(secret));
            true
        }),
    };
    assert!(response.len() < 1 << 10, "a stranger gets a nonce and a sentence");
    answered
}

fn framed(messages: &[ToListener]) -> Vec<u8> {
    let mut out = Vec::new();
    for message in messages {
        run_with_timeout(frame::write(&mut out, 0, &codec::encode(message)))
            .expect("memory takes it")
            .expect("it fits");
    }
    out
}

pub fn seeds() -> Vec<Vec<u8>> {
    let nonce = [2; 32];
    let proof = |purpose| {
        let transcript = Transcript { purpose, channel: CHANNEL, caller: nonce, listener: [3; 32] };
        ToListener::Proof { mac: transcript.prove(&SharedSecret::of(SECRET), Side::Caller) }
    };
    let hello = |version, purpose| ToListener::Hello { version, purpose, nonce };
    let invitation = || {
        let name = NodeName::new("n9").expect("it is a name");
        ToListener::Invitation(Invitation { name, token: "pkgctl1_".to_owned() })
    };
    let to_member = framed(&[hello(VERSION, Purpose::Join), proof(Purpose::Join)]);
    let to_guest = framed(&[hello(VERSION, Purpose::Invite), proof(Purpose::Invite), invitation()]);
    let joined = Newcomer { cluster: ClusterId(7), node: NodeId(9) };
    vec![
        with_selector(0, &to_member),
        with_selector(0, &framed(&[hello(VERSION + 1, Purpose::Join)])),
        with_selector(0, &to_guest),
        with_selector(1, &to_guest),
        with_selector(1, &framed(&[invitation()])),
        with_selector(2, &codec::encode(&ToCaller::Challenge { nonce })),
        with_selector(2, &codec::encode(&ToCaller::Token { token: "pkgctl1_".to_owned() })),
        with_selector(2, &codec::encode(&ToCaller::Joined(joined))),
        with_selector(3, SharedSecret::of(SECRET).text().as_bytes()),
    ]
}
