//! Datagrams between keepers: raw bytes before authentication, and the message inside.

use std::collections::BTreeMap;

use pkgctl::engine::base::codec;
use pkgctl::engine::lease::{Message, Refusal};
use pkgctl::engine::model::state::DatagramKey;
use pkgctl::engine::{ClusterId, Incarnation, NodeId, Nonce, SessionId, SetId};
use pkgctl::net::datagram::{Keys, MAX_BYTES, open, seal};
use pkgctl::package::Millis;

use super::{split_selector, with_selector};

const CLUSTER: ClusterId = ClusterId(0xabcd);
const ME: NodeId = NodeId(3);
const PEER: NodeId = NodeId(7);
const BARE: u8 = 0;
const BEHIND_THE_MAC: u8 = 1;

fn keys(secret: u8) -> Keys {
    Keys::new(&BTreeMap::from([(1, DatagramKey([secret; 32]))]))
}

/// A datagram that was not sealed with the key is rejected, and a sealed message opens unchanged.
pub fn run(bytes: &[u8]) -> bool {
    let (mode, rest) = split_selector(bytes);
    if mode & 1 == BARE {
        assert!(open(&keys(1), CLUSTER, ME, rest).is_err(), "sealed without the key and taken");
        return rest.starts_with(b"PKGD");
    }
    let Ok(message) = codec::decode::<Message>(rest) else { return false };
    let sealed = seal(&keys(1), CLUSTER, PEER, ME, &message);
    if sealed.len() <= MAX_BYTES {
        assert_eq!(open(&keys(1), CLUSTER, ME, &sealed), Ok((PEER, message)));
    }
    true
}

/// One of each kind.
pub fn messages() -> Vec<Message> {
    let (session, seq, ttl, nonce) = (SessionId(9), 4, Millis(1500), Nonce(5));
    vec![
        Message::Renew { session, seq, ttl, life: nonce },
        Message::Query { session, seq, life: nonce },
        Message::Ack { session, seq, promised: true, set: SetId(1), members: vec![NodeId(1), PEER] },
        Message::Refuse { session, seq, why: Refusal::Fenced },
        Message::Refuse { session, seq, why: Refusal::OtherLife { life: nonce } },
        Message::Ask { session, ttl },
        Message::Agreed { session, incarnation: Incarnation(2) },
        Message::AskSet { nonce },
        Message::KnowsSet { nonce, set: Some(SetId(1)) },
        Message::Ping { nonce },
        Message::Pong { nonce, ready: true },
    ]
}

pub fn seeds() -> Vec<Vec<u8>> {
    let bare = |message| with_selector(BARE, &seal(&keys(2), CLUSTER, PEER, ME, message));
    let behind = |message| with_selector(BEHIND_THE_MAC, &codec::encode(message));
    let messages = messages();
    messages.iter().take(3).map(bare).chain(messages.iter().map(behind)).collect()
}
