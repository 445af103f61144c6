//! The probes with which a member verifies a joiner's ports, and the joiner's replies.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::{MissedTickBehavior, interval, timeout};

use super::{PROBE_BYTES, PROOF_TIME_MAX, answer_to, probe};
use crate::engine::Nonce;
use crate::net::datagram;
use crate::net::port::{Connections, Datagrams};
use crate::net::{random, sockets};

/// Datagrams are repeated this often until they are answered.
pub(super) const REPEAT_EVERY: Duration = Duration::from_millis(100);
/// How long one connection may occupy the joiner's TCP port.
const PROBED_TIME_MAX: Duration = Duration::from_secs(2);

/// On the member: verifies that this joiner answers on its TCP port.
pub(super) async fn prove_tcp(from: IpAddr, to: SocketAddr, proof: Nonce) -> Result<(), String> {
    let probe = probe(random::nonce());
    let work = async {
        let mut stream = sockets::connect(Some(from), to).await?;
        stream.write_all(&probe).await?;
        let mut answer = [0; PROBE_BYTES];
        stream.read_exact(&mut answer).await?;
        Ok::<_, io::Error>(answer)
    };
    match timeout(PROOF_TIME_MAX, work).await {
        Ok(Ok(answer)) if answer_to(&probe, proof) == Some(answer) => Ok(()),
        Ok(Ok(_)) => Err("a different service answers on that port".into()),
        Ok(Err(e)) if e.kind() == io::ErrorKind::UnexpectedEof => {
            Err("a different service answers on that port".into())
        }
        Ok(Err(e)) => Err(e.to_string()),
        Err(_) => Err(format!("no answer within {PROOF_TIME_MAX:?}")),
    }
}

/// On the member: verifies that this joiner answers on its UDP port.
pub(super) async fn prove_udp(from: IpAddr, to: SocketAddr, proof: Nonce) -> Result<(), String> {
    let probe = probe(random::nonce());
    let work = async {
        let socket = UdpSocket::bind(SocketAddr::new(from, 0)).await?;
        socket.connect(to).await?;
        let mut buffer = [0; PROBE_BYTES + 1];
        let mut repeat = interval(REPEAT_EVERY);
        repeat.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            repeat.tick().await;
            // Ignore errors, which can be ICMP refusals of earlier probes. The port may not be open yet.
            let _ = socket.send(&probe).await;
            if let Ok(Ok(n)) = timeout(REPEAT_EVERY, socket.recv(&mut buffer)).await
                && answer_to(&probe, proof).is_some_and(|expected| expected == buffer[..n])
            {
                return Ok::<_, io::Error>(());
            }
        }
    };
    match timeout(PROOF_TIME_MAX, work).await {
        Ok(outcome) => outcome.map_err(|e| e.to_string()),
        Err(_) => Err(format!("no answer within {PROOF_TIME_MAX:?}")),
    }
}

/// On the joiner: answers TCP probes until the future is dropped. One connection at a time suffices for the member, and
/// limits abuse.
pub(super) async fn answer_tcp(listener: &Connections, proof: Nonce) -> io::Error {
    loop {
        match listener.accept().await {
            Ok((stream, _)) => {
                // Any other connection is dropped.
                let _ = timeout(PROBED_TIME_MAX, answer_one(stream, proof)).await;
            }
            Err(e) => return e,
        }
    }
}

async fn answer_one(mut stream: TcpStream, proof: Nonce) -> io::Result<()> {
    let mut probe = [0; PROBE_BYTES];
    stream.read_exact(&mut probe).await?;
    if let Some(answer) = answer_to(&probe, proof) {
        stream.write_all(&answer).await?;
        stream.shutdown().await?;
    }
    Ok(())
}

/// On the joiner: answers UDP probes until `keeper` replies to the signed ping. The keeper may also send renewals here,
/// for a member that had this address.
pub(super) async fn answer_udp(socket: &Datagrams, proof: Nonce, keeper: Option<SocketAddr>) -> io::Result<Vec<u8>> {
    let mut buffer = [0; datagram::MAX_BYTES + 1];
    loop {
        let (n, from) = match socket.recv_from(&mut buffer).await {
            Ok(got) => got,
            // An ICMP error for an earlier datagram. The socket still works.
            Err(e) if e.kind() == io::ErrorKind::ConnectionRefused => continue,
            Err(e) => return Err(e),
        };
        if let Some(answer) = answer_to(&buffer[..n], proof) {
            let _ = socket.send_to(&answer, from).await;
        } else if keeper.is_some_and(|keeper| keeper == from)
            && matches!(datagram::addressee(&buffer[..n]), Some((_, datagram::JOINER)))
        {
            return Ok(buffer[..n].to_vec());
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;
    use crate::engine::lease::Message;
    use crate::engine::model::state::DatagramKey;
    use crate::engine::{ClusterId, NodeId};

    const LOOPBACK: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);

    #[tokio::test]
    async fn a_datagram_for_a_member_with_this_address_is_not_the_answer() {
        let keeper = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let joiner = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let keys = datagram::Keys::new(&[(1, DatagramKey([1; 32]))].into());
        let sealed = |to| datagram::seal(&keys, ClusterId(1), NodeId(1), to, &Message::Ping { nonce: Nonce(1) });
        for to in [NodeId(7), datagram::JOINER] {
            keeper.send_to(&sealed(to), joiner.local_addr().unwrap()).await.unwrap();
        }
        let answer = answer_udp(&Datagrams::Own(joiner), Nonce(1), keeper.local_addr().ok()).await.unwrap();
        assert_eq!(answer, sealed(datagram::JOINER));
    }

    #[tokio::test]
    async fn only_this_joiner_can_answer_for_its_ports() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let tcp = listener.local_addr().unwrap();
        let udp = socket.local_addr().unwrap();
        let listener = Connections::Own(listener);
        let socket = Datagrams::Own(socket);
        let proving = async {
            assert_eq!(prove_tcp(LOOPBACK, tcp, Nonce(1)).await, Ok(()));
            assert_eq!(prove_udp(LOOPBACK, udp, Nonce(1)).await, Ok(()));
            let stranger = prove_tcp(LOOPBACK, tcp, Nonce(2)).await;
            assert_eq!(stranger, Err("a different service answers on that port".into()));
            let stranger = prove_udp(LOOPBACK, udp, Nonce(2)).await;
            assert!(stranger.unwrap_err().contains("no answer within"));
        };
        tokio::select! {
            () = proving => {}
            e = answer_tcp(&listener, Nonce(1)) => panic!("{e}"),
            end = answer_udp(&socket, Nonce(1), None) => panic!("{end:?}"),
        }
    }

    #[tokio::test]
    async fn a_service_that_closes_the_connection_fails_the_probe() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let hang_up = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut probe = [0; PROBE_BYTES];
            stream.read_exact(&mut probe).await.unwrap();
        };
        let (proved, ()) = tokio::join!(prove_tcp(LOOPBACK, address, Nonce(1)), hang_up);
        assert_eq!(proved, Err("a different service answers on that port".into()));
    }
}
