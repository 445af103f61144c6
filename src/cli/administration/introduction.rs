//! The shared secret: `cluster secret` creates it, and a joining node uses it to obtain a join token from a member's
//! address.

use std::net::SocketAddr;
use std::time::Duration;

use clap::Parser;
use serde::Deserialize;
use tokio::time::timeout;

use crate::api::route::{Route, Target};
use crate::api::types::Status;
use crate::cli::client::Client;
use crate::cli::exit::Failed;
use crate::cli::print::Out;
use crate::cli::reach::endpoint;
use crate::config::{Places, REMOVAL_FILE};
use crate::engine::{ClusterId, NodeId};
use crate::net::http::{Call, Endpoint};
use crate::net::introduction::{IntroductionError, Knock, SharedSecret, ask_for_token};
use crate::net::only_here::reachable;
use crate::net::token::JoinToken;

/// Timeout of a host name lookup.
const RESOLVE_WITHIN: Duration = Duration::from_secs(5);
/// Timeout of the plain HTTP request for the members' addresses.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(5);

/// `pkgctl cluster secret`.
#[derive(Clone, Debug, Parser)]
pub struct ClusterSecret {
    /// Replace the secret on this node only; you must then copy the new file to the other nodes
    #[arg(long)]
    pub renew: bool,
}

/// `pkgctl cluster secret`: creates the secret, or shows the existing one's fingerprint.
pub fn secret(client: &Client, out: &Out, verb: &ClusterSecret) -> Result<(), Failed> {
    client.on_this_node("cluster secret")?;
    let places = &client.places;
    let path = places.secret_file();
    let shown = path.display();
    let there = if verb.renew { None } else { read(places)? };
    let made = there.is_none();
    if made {
        check_not_removed(places)?;
    }
    let secret = match there {
        Some(secret) => secret,
        None => SharedSecret::make(&path)?,
    };
    let mark = secret.mark();
    let word = if made { "created" } else { "already exists, unchanged" };
    out.say(&format!("shared secret with fingerprint {mark} in {shown}: {word}"));
    out.progress(
        "copy the file to every node over a secure channel, keeping mode 0600 (`scp -p`); anyone who has it can join \
         the cluster.\nThen run `pkgctl raft add NAME ADDRESS` on a member, or `pkgctl cluster join ADDRESS` on the \
         new node",
    );
    out.value(&serde_json::json!({"file": path, "mark": mark, "made": made, "changed": made}));
    Ok(())
}

/// The relevant fields of the agent's removal record.
#[derive(Deserialize)]
struct Removal {
    cluster: ClusterId,
    name: String,
    node: NodeId,
    #[serde(default)]
    how: Option<String>,
}

/// Refuses to create a secret on a node that was removed from its cluster, because that machine must not know the next
/// secret. A node that left voluntarily, or has since acquired a new identity, may create one.
fn check_not_removed(places: &Places) -> Result<(), Failed> {
    let path = places.state_dir().join(REMOVAL_FILE);
    // A user who cannot read this file cannot write the secret either, and gets that error later.
    let Ok(text) = std::fs::read(&path) else { return Ok(()) };
    let unclear = |e: String| {
        Failed::usage(format!(
            "cannot determine whether this node was removed from its cluster: {}: {e}; no secret was created. Check \
             the node with `pkgctl status`",
            path.display()
        ))
    };
    let removal: Removal = serde_json::from_slice(&text).map_err(|e| unclear(e.to_string()))?;
    let now = crate::raft::identity(&places.state_dir()).map_err(|e| unclear(e.to_string()))?;
    let is_same_identity = now.is_none_or(|now| (now.cluster, now.node) == (removal.cluster, removal.node));
    if !is_same_identity || removal.how.as_deref() == Some("left") {
        return Ok(());
    }
    let Removal { cluster, name, node, how: _ } = removal;
    Err(Failed::rejected(format!(
        "cannot create a secret here: this node (id {node}) was removed from cluster {name} ({cluster}), so only the \
         removed machine would have the new secret; nothing was changed. On a remaining node, run `pkgctl cluster \
         secret --renew`, then copy the new secret file to the other remaining nodes"
    )))
}

/// Reads this machine's shared secret, if it has one.
pub fn read(places: &Places) -> Result<Option<SharedSecret>, Failed> {
    Ok(SharedSecret::read(&places.secret_file())?)
}

/// Resolves `HOST[:PORT]` to the addresses to try. Unless the name refers to this machine, only addresses that can
/// reach another machine are returned.
pub async fn resolve(given: &str) -> Result<Vec<SocketAddr>, Failed> {
    let found = addresses(given).await?;
    reachable(given, found).map_err(|e| Failed::usage(format!("{e}; nothing was changed")))
}

/// Resolves `HOST[:PORT]` to all of its addresses.
pub async fn addresses(given: &str) -> Result<Vec<SocketAddr>, Failed> {
    let at = endpoint(given).map_err(Failed::usage)?;
    let bad = |why: String| Failed::usage(format!("cannot resolve '{given}': {why}; nothing was changed"));
    let found = timeout(RESOLVE_WITHIN, tokio::net::lookup_host(&at)).await;
    let found = found.map_err(|_| bad(format!("no answer within {RESOLVE_WITHIN:?}")))?;
    let mut all: Vec<SocketAddr> = found.map_err(|e| bad(e.to_string()))?.collect();
    // A dual-stack host is more likely to listen on IPv4.
    all.sort_by_key(SocketAddr::is_ipv6);
    all.dedup();
    if all.is_empty() { Err(bad("no address found".to_owned())) } else { Ok(all) }
}

/// The result of asking a host for a join token.
#[derive(Debug)]
pub enum There {
    /// The host is in a cluster that shares the secret.
    Token(JoinToken),
    /// The node reported that it is in no cluster, or all of its addresses refused the connection.
    NoCluster(Failed),
    /// There may be a cluster: a timeout, a broken connection or a rejected request is inconclusive.
    Unclear(Failed),
}

/// The result for one address.
enum AddressResult {
    Token(JoinToken),
    /// The node reported that it is in no cluster.
    NotInCluster(Failed),
    NobodyListens(Failed),
    Unclear(Failed),
}

/// Requests a join token from the node at `given`. The port is either its cluster port, or its plain HTTP port, which
/// lists the members' cluster ports. The issuer must prove that it knows the secret.
pub async fn there(places: &Places, given: &str) -> There {
    match secret_and_addresses(places, given).await {
        Ok((secret, addresses)) => query_addresses(&addresses, &secret).await,
        Err(failed) => There::Unclear(failed),
    }
}

/// Like [`there`], but any result other than a token is an error.
pub(crate) async fn token_from(places: &Places, given: &str) -> Result<JoinToken, Failed> {
    match there(places, given).await {
        There::Token(token) => Ok(token),
        There::NoCluster(failed) | There::Unclear(failed) => Err(failed),
    }
}

async fn secret_and_addresses(places: &Places, given: &str) -> Result<(SharedSecret, Vec<SocketAddr>), Failed> {
    let secret = read(places)?.ok_or_else(|| no_secret(places))?;
    Ok((secret, resolve(given).await?))
}

/// Tries one node's addresses in turn. A definite response from any of them decides the result.
async fn query_addresses(addresses: &[SocketAddr], secret: &SharedSecret) -> There {
    let mut refused = None;
    let mut unclear = None;
    for address in addresses {
        match query_address(*address, secret).await {
            AddressResult::Token(token) => return There::Token(token),
            AddressResult::NotInCluster(why) => return There::NoCluster(why),
            AddressResult::NobodyListens(why) => refused = refused.or(Some(why)),
            AddressResult::Unclear(why) => unclear = unclear.or(Some(why)),
        }
    }
    match (unclear, refused) {
        (None, Some(why)) => There::NoCluster(why),
        (Some(why), _) => There::Unclear(why),
        (None, None) => There::Unclear(Failed::unreachable("there is no address to contact".to_owned())),
    }
}

async fn query_address(address: SocketAddr, secret: &SharedSecret) -> AddressResult {
    match request_token(address, secret).await {
        Ok(token) => AddressResult::Token(token),
        Err(error @ IntroductionError::InNoCluster { .. }) => AddressResult::NotInCluster(explained(&error)),
        Err(error @ IntroductionError::NobodyListens { .. }) => AddressResult::NobodyListens(explained(&error)),
        Err(IntroductionError::NotOurs { .. }) => match members_via_http(address).await {
            Ok(Some(members)) => {
                token_from_any(&members, secret).await.map_or_else(AddressResult::Unclear, AddressResult::Token)
            }
            Ok(None) => {
                let why = format!("the node at {address} is not in a cluster; nothing was changed");
                AddressResult::NotInCluster(Failed::unreachable(why))
            }
            Err(why) => AddressResult::Unclear(Failed::unreachable(why)),
        },
        Err(error) => AddressResult::Unclear(explained(&error)),
    }
}

async fn request_token(to: SocketAddr, secret: &SharedSecret) -> Result<JoinToken, IntroductionError> {
    ask_for_token(Knock { to, from: None }, secret).await
}

async fn token_from_any(members: &[SocketAddr], secret: &SharedSecret) -> Result<JoinToken, Failed> {
    let mut missed = None;
    for member in members {
        match request_token(*member, secret).await {
            Ok(token) => return Ok(token),
            Err(error) => missed = missed.or(Some(explained(&error))),
        }
    }
    Err(missed.unwrap_or_else(|| Failed::unreachable("no member was found at that address".to_owned())))
}

/// Converts an introduction error to a failure with the matching exit code.
pub fn explained(error: &IntroductionError) -> Failed {
    let text = format!("{error}; nothing was changed");
    match error {
        IntroductionError::Unreachable { .. }
        | IntroductionError::NobodyListens { .. }
        | IntroductionError::Silent { .. }
        | IntroductionError::NotOurs { .. }
        | IntroductionError::Busy { .. }
        | IntroductionError::InNoCluster { .. } => Failed::unreachable(text),
        IntroductionError::Unproved { .. } | IntroductionError::Refused { .. } | IntroductionError::Token { .. } => {
            Failed::rejected(text)
        }
        IntroductionError::BrokeOff { .. } => Failed::unknown(error.to_string()),
    }
}

fn no_secret(places: &Places) -> Failed {
    Failed::by_hand(format!(
        "cannot join: the argument is not a join token, and joining by address requires the shared secret in {}, \
         which is missing. Create it on a member with `pkgctl cluster secret` and copy it here, or use a join \
         token:\n  on a member:  pkgctl cluster token\n  here:         pkgctl cluster join TOKEN",
        places.secret_file().display()
    ))
}

/// Fetches the voters' cluster addresses, the leader's first, from a plain HTTP port. The response is unauthenticated
/// and only determines which addresses are tried. Returns `None` if the node is in no cluster.
async fn members_via_http(http: SocketAddr) -> Result<Option<Vec<SocketAddr>>, String> {
    let call = Call { within: DISCOVERY_TIMEOUT, ..Target::from(Route::Status).call() };
    let answer = Endpoint::Plain(http).call(&call).await.map_err(|e| e.to_string())?;
    let status = match serde_json::from_slice::<Status>(&answer.body) {
        Ok(status) if answer.status == 200 => status,
        _ => return Err(format!("{http} is neither a cluster port nor a plain HTTP port of pkgctl")),
    };
    let Some(cluster) = status.cluster else { return Ok(None) };
    let mut nodes: Vec<_> = cluster.nodes.iter().filter(|node| node.voter && !node.leaving).collect();
    nodes.sort_by_key(|node| (Some(&node.name) != cluster.leader.as_ref(), node.address.ip() != http.ip()));
    Ok(Some(nodes.into_iter().map(|node| node.address).collect()))
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    async fn port() -> (TcpListener, SocketAddr) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        (listener, address)
    }

    async fn of(addresses: &[SocketAddr]) -> There {
        query_addresses(addresses, &SharedSecret::of([9; 32])).await
    }

    /// Reads a request from each connection and responds with `bytes`.
    async fn answers(listener: TcpListener, bytes: String) {
        loop {
            let (mut stream, _) = listener.accept().await.unwrap();
            let _ = stream.read(&mut [0; 4096]).await;
            let _ = stream.write_all(bytes.as_bytes()).await;
        }
    }

    #[tokio::test]
    async fn a_refused_connection_means_no_cluster_but_other_failures_are_inconclusive() {
        let (listener, closed) = port().await;
        drop(listener);
        assert_matches!(of(&[closed]).await, There::NoCluster(_));
        // As with a frozen agent, the kernel accepts the connection but there is no response.
        let (_frozen, silent) = port().await;
        assert_matches!(of(&[silent]).await, There::Unclear(_));
        assert_matches!(of(&[closed, silent]).await, There::Unclear(_));
        let (other, stranger) = port().await;
        let (gone, ends) = port().await;
        let body = "not found";
        let not_ours = format!("HTTP/1.1 404 Not Found\r\nContent-Length: {}\r\n\r\n{body}", body.len());
        tokio::select! {
            () = answers(other, not_ours) => unreachable!("it goes on"),
            () = answers(gone, String::new()) => unreachable!("it goes on"),
            unclear = async { (of(&[stranger]).await, of(&[ends]).await) } => {
                assert_matches!(unclear, (There::Unclear(_), There::Unclear(_)));
            }
        }
        assert_matches!(of(&[]).await, There::Unclear(_));
    }

    #[test]
    fn a_removed_node_cannot_create_a_secret_until_it_has_a_new_identity() {
        let dir = tempfile::tempdir().unwrap();
        let places = Places::under(Some(dir.path()));
        check_not_removed(&places).unwrap();
        std::fs::create_dir_all(places.state_dir()).unwrap();
        let removal = |how: &str| {
            let text = format!(
                r#"{{"cluster":"0000000000000007","name":"prod","node":3,"index":9,{how}"by":"n1","since":5}}"#
            );
            std::fs::write(places.state_dir().join(REMOVAL_FILE), text).unwrap();
        };
        for how in ["", r#""how":"removed","#] {
            removal(how);
            let refused = check_not_removed(&places).unwrap_err();
            assert_eq!(refused.number(), 4, "{}", refused.message);
            for words in ["removed from cluster prod", "nothing was changed", "On a remaining node"] {
                assert!(refused.message.contains(words), "{}", refused.message);
            }
        }
        removal(r#""how":"left","#);
        check_not_removed(&places).unwrap();
        removal("");
        let cluster = ClusterId(7);
        let node = NodeId(8);
        let later = crate::raft::Identity { cluster, node, profile: crate::engine::Profile::Default };
        crate::raft::create_store(&places.state_dir(), later).unwrap();
        check_not_removed(&places).unwrap();
    }

    #[tokio::test]
    async fn plain_http_says_whether_its_node_is_in_a_cluster() {
        let (listener, address) = port().await;
        let status = serde_json::json!({
            "cluster": null, "local": crate::api::local::Local::default(), "node": "n1", "applied": 0, "stale": false,
            "packages": [],
        });
        let body = status.to_string();
        let answer = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{body}", body.len());
        tokio::select! {
            () = answers(listener, answer) => unreachable!("it goes on"),
            none = async { of(&[address]).await } => assert_matches!(none, There::NoCluster(_)),
        }
    }
}
