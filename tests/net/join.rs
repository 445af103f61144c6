//! A node joins, over real ports.

use std::assert_matches;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use pkgctl::engine::lease::Message;
use pkgctl::engine::model::state::DatagramKey;
use pkgctl::engine::{NodeId, Nonce};
use pkgctl::net::datagram::{self, JOINER, Keys};
use pkgctl::net::identity::credentials::fingerprint_pem;
use pkgctl::net::identity::{Authority, IdentityDir, PrivateKey, Subject};
use pkgctl::net::introduction::{SharedSecret, Tokens};
use pkgctl::net::join::{JoinError, JoinRequest, JoinService, Joiner, KeeperPort, Member, Welcome};
use pkgctl::net::tls::Service;
use pkgctl::net::token::JoinToken;
use pkgctl::package::NodeName;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::version::TLS13;
use tokio::net::{TcpListener, TcpSocket, UdpSocket};
use tokio::sync::Notify;
use tokio_rustls::TlsAcceptor;

use super::cluster::{CLUSTER, Cluster, Served, own_address};

const MEMBER: NodeId = NodeId(2);

fn keys() -> Keys {
    Keys::new(&BTreeMap::from([(1, DatagramKey([5; 32]))]))
}

/// A member that admits the holder of one token as node 12.
struct FakeMember {
    authority: Authority,
    keeper: SocketAddr,
    digest: Mutex<String>,
    admitted: Mutex<Vec<Nonce>>,
    has_admitted: Notify,
    /// The CA certificate to send in the response.
    shown: Mutex<String>,
}

impl JoinService for FakeMember {
    async fn check(&self, token_digest: &str, _: &JoinRequest) -> Result<(), String> {
        let known = *self.digest.lock().unwrap() == token_digest;
        known.ok_or_else(|| "the join token is unknown or already used".into())
    }

    fn keeper(&self) -> Result<KeeperPort, String> {
        Ok(KeeperPort { keys: keys(), cluster: CLUSTER, node: MEMBER, address: self.keeper })
    }

    async fn admit(&self, token_digest: String, ask: JoinRequest) -> Result<Welcome, String> {
        assert_eq!(*self.digest.lock().unwrap(), token_digest);
        self.admitted.lock().unwrap().push(ask.request);
        self.has_admitted.notify_one();
        let node = NodeId(12);
        let certificate = self.authority.sign(&ask.csr, node, &ask.name).map_err(|e| e.to_string())?;
        let me = Member { id: node, name: ask.name, address: ask.address, links: ask.links, witness: ask.witness };
        let authority = self.shown.lock().unwrap().clone();
        Ok(Welcome { node, cluster: CLUSTER, profile: Default::default(), certificate, authority, members: vec![me] })
    }
}

impl Tokens for FakeMember {
    fn secret(&self) -> Result<Option<SharedSecret>, String> {
        Ok(None)
    }

    async fn token(&self, _: SocketAddr) -> Result<String, String> {
        Err("nobody is introduced here".into())
    }
}

/// A keeper's port that answers pings of joiners as the keeper does.
async fn keeper() -> (SocketAddr, tokio::task::JoinHandle<()>) {
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let address = socket.local_addr().unwrap();
    let task = tokio::spawn(async move {
        let mut buffer = [0; 2000];
        loop {
            let (n, from) = socket.recv_from(&mut buffer).await.unwrap();
            if let Ok((JOINER, Message::Ping { nonce })) = datagram::open(&keys(), CLUSTER, MEMBER, &buffer[..n]) {
                let pong = Message::Pong { nonce, ready: true };
                let sealed = datagram::seal(&keys(), CLUSTER, MEMBER, JOINER, &pong);
                socket.send_to(&sealed, from).await.unwrap();
            }
        }
    });
    (address, task)
}

struct Fixture {
    served: Served,
    member: Arc<FakeMember>,
    token: JoinToken,
    keeper: tokio::task::JoinHandle<()>,
}

impl Drop for Fixture {
    fn drop(&mut self) {
        self.keeper.abort();
    }
}

async fn fixture() -> Fixture {
    let cluster = Cluster::new();
    let (address, keeper) = keeper().await;
    let authority = Authority::load(CLUSTER, cluster.authority.certificate_pem(), &cluster.authority.key_pem());
    let (digest, admitted) = (Mutex::default(), Mutex::default());
    let shown = Mutex::new(cluster.authority.certificate_pem().to_owned());
    let member = Arc::new(FakeMember {
        authority: authority.unwrap(),
        keeper: address,
        digest,
        admitted,
        has_admitted: Notify::new(),
        shown,
    });
    let served = Served::with(cluster.node(MEMBER.0), "127.0.0.1:0", member.clone());
    let fingerprint = fingerprint_pem(cluster.authority.certificate_pem()).unwrap();
    let token = JoinToken::issue(fingerprint, served.address);
    *member.digest.lock().unwrap() = token.digest();
    Fixture { served, member, token, keeper }
}

/// A dedicated loopback address with a port that is free for both TCP and UDP.
async fn free_address() -> SocketAddr {
    loop {
        let tcp = TcpListener::bind(own_address()).await.unwrap();
        let address = tcp.local_addr().unwrap();
        if UdpSocket::bind(address).await.is_ok() {
            return address;
        }
    }
}

fn joiner(token: &JoinToken, address: SocketAddr, csr: String) -> Joiner {
    let name = NodeName::new("n12").unwrap();
    Joiner { token: token.clone(), name, address, links: vec![], witness: false, csr, request: Nonce(77), shared: None }
}

#[tokio::test]
async fn a_node_joins_and_its_certificate_fits_its_key() {
    let fixture = fixture().await;
    let dir = tempfile::tempdir().unwrap();
    let identity = IdentityDir::open(dir.path().join("identity")).unwrap();
    let csr = identity.key().unwrap().request();
    let address = free_address().await;
    // Round-trip the token through its text, as an operator does.
    let token: JoinToken = fixture.token.to_string().parse().unwrap();
    let welcome = joiner(&token, address, csr.clone()).join().await.unwrap();
    assert_eq!((welcome.node, welcome.members[0].address), (NodeId(12), address));
    let credentials = identity.store(&welcome.certificate, &welcome.authority).unwrap();
    assert_eq!(credentials.bearer().subject, Subject::Node(NodeId(12)));
    // Both ports are free again, and the retry carries the same request nonce.
    joiner(&token, address, csr).join().await.unwrap();
    assert_eq!(*fixture.member.admitted.lock().unwrap(), [Nonce(77), Nonce(77)]);
}

/// Forwards one connection to the member, and closes it once `interruption` completes.
async fn relay(listener: &TcpListener, fixture: &Fixture, interruption: impl Future<Output = ()>) {
    let (mut joiner, from) = listener.accept().await.unwrap();
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind((from.ip(), 0).into()).unwrap();
    let mut member = socket.connect(fixture.served.address).await.unwrap();
    tokio::select! {
        biased;
        () = interruption => {}
        _ = tokio::io::copy_bidirectional(&mut joiner, &mut member) => {}
    }
}

#[tokio::test]
async fn a_join_outlasts_restarts_of_the_member() {
    let fixture = fixture().await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let token = JoinToken { address: listener.local_addr().unwrap(), ..fixture.token.clone() };
    let restarts = async {
        // The first connection ends in the handshake, and the second before the welcome.
        drop(listener.accept().await.unwrap());
        relay(&listener, &fixture, fixture.member.has_admitted.notified()).await;
        relay(&listener, &fixture, std::future::pending()).await;
        Ok(())
    };
    let join = joiner(&token, free_address().await, PrivateKey::generate().request()).join();
    let (welcome, ()) = tokio::try_join!(join, restarts).unwrap();
    assert_eq!(welcome.node, NodeId(12));
    assert_eq!(*fixture.member.admitted.lock().unwrap(), [Nonce(77), Nonce(77)]);
}

#[tokio::test]
async fn an_unknown_secret_is_refused_with_the_members_message() {
    let fixture = fixture().await;
    let other = JoinToken::issue(fixture.token.authority, fixture.served.address);
    let refused = joiner(&other, free_address().await, String::new()).join().await.unwrap_err();
    assert_matches!(&refused, JoinError::Refused(why) if why.contains("unknown or already used"), "{refused}");
    assert!(fixture.member.admitted.lock().unwrap().is_empty());
}

#[tokio::test]
async fn a_tokens_secret_is_not_sent_to_another_cluster() {
    let fixture = fixture().await;
    let other = fingerprint_pem(Cluster::new().authority.certificate_pem()).unwrap();
    let token = JoinToken { authority: other, ..fixture.token.clone() };
    let refused = joiner(&token, free_address().await, String::new()).join().await.unwrap_err();
    assert_matches!(refused, JoinError::Member { .. }, "the handshake failed, before the request");
    assert!(refused.to_string().contains("not belong to the cluster that the join token is for"), "{refused}");
}

#[tokio::test]
async fn a_server_that_presents_the_ca_but_is_not_signed_by_it_is_rejected() {
    let fixture = fixture().await;
    let impostor = Cluster::new().node(MEMBER.0);
    let authority = fixture.member.authority.certificate_pem();
    let chain = vec![impostor.chain()[0].clone(), CertificateDer::from_pem_slice(authority.as_bytes()).unwrap()];
    #[allow(deprecated, reason = "pkgctl uses this provider")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let builder = rustls::ServerConfig::builder_with_provider(provider).with_protocol_versions(&[&TLS13]).unwrap();
    let mut config = builder.with_no_client_auth().with_single_cert(chain, impostor.key()).unwrap();
    config.alpn_protocols = vec![Service::Join.alpn().to_vec()];
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let token = JoinToken { address: listener.local_addr().unwrap(), ..fixture.token.clone() };
    let accept = async { TlsAcceptor::from(Arc::new(config)).accept(listener.accept().await.unwrap().0).await };
    let (outcome, accepted) = tokio::join!(joiner(&token, free_address().await, String::new()).join(), accept);
    let refused = outcome.unwrap_err();
    assert_matches!(refused, JoinError::Member { .. }, "{refused}");
    assert!(accepted.is_err(), "the joiner says nothing to it");
}

#[tokio::test]
async fn a_response_with_a_different_ca_is_rejected() {
    let fixture = fixture().await;
    *fixture.member.shown.lock().unwrap() = Cluster::new().authority.certificate_pem().to_owned();
    let csr = PrivateKey::generate().request();
    let refused = joiner(&fixture.token, free_address().await, csr).join().await.unwrap_err();
    assert_matches!(&refused, JoinError::Answer(why) if why.contains("its CA does not match"), "{refused}");
}

#[tokio::test]
async fn a_keeper_that_cannot_be_reached_keeps_the_node_out() {
    let fixture = fixture().await;
    fixture.keeper.abort();
    let refused = joiner(&fixture.token, free_address().await, String::new()).join().await.unwrap_err().to_string();
    assert!(refused.contains(&format!("udp port {} of the member", fixture.member.keeper.port())), "{refused}");
    assert!(!refused.contains("cannot be reached"), "the joiner's own ports work: {refused}");
    assert!(fixture.member.admitted.lock().unwrap().is_empty());
}

#[tokio::test]
async fn a_bad_certificate_request_is_refused_with_a_reason() {
    let fixture = fixture().await;
    let refused = joiner(&fixture.token, free_address().await, "rubbish".into()).join().await.unwrap_err();
    assert_matches!(&refused, JoinError::Refused(why) if why.contains("certificate request"), "{refused}");
}

#[tokio::test]
async fn a_port_of_the_joiner_that_is_taken_is_named() {
    let fixture = fixture().await;
    let address = free_address().await;
    let tcp = TcpListener::bind(address).await.unwrap();
    let refused = joiner(&fixture.token, address, String::new()).join().await.unwrap_err().to_string();
    assert!(refused.contains(&format!("cannot listen on tcp {address}")), "{refused}");
    drop(tcp);
    let _udp = UdpSocket::bind(address).await.unwrap();
    let refused = joiner(&fixture.token, address, String::new()).join().await.unwrap_err().to_string();
    assert!(refused.contains(&format!("cannot listen on udp {address}")), "{refused}");
}

#[lab_test::extended]
async fn an_unreachable_member_is_reported_with_a_remedy() {
    let fixture = fixture().await;
    let token = JoinToken { address: free_address().await, ..fixture.token.clone() };
    let refused = joiner(&token, free_address().await, String::new()).join().await.unwrap_err().to_string();
    assert!(refused.contains("pkgctl-agent is running there"), "{refused}");
}
