//! Detects whether a cluster member may be running at an address. A machine that answers is not powered off, even if it
//! was declared to be.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::time::timeout;

use super::identity::Subject;
use super::tls;
use crate::engine::{ClusterId, NodeId};

/// The timeout for the connection, and again for the handshake.
const ANSWER_WITHIN: Duration = Duration::from_secs(2);

/// Whether anything accepts a connection, other than a node that is waiting for an invitation. A refused connection
/// does not count, because a node that has left its cluster also refuses.
pub async fn answers(address: SocketAddr) -> bool {
    let Ok(Ok(stream)) = timeout(ANSWER_WITHIN, TcpStream::connect(address)).await else { return false };
    !timeout(ANSWER_WITHIN, tls::is_in_no_cluster(stream)).await.unwrap_or(false)
}

/// The member that the server's certificate names, whichever cluster has issued it.
pub(crate) async fn member_at(address: SocketAddr) -> Option<(ClusterId, NodeId)> {
    let stream = timeout(ANSWER_WITHIN, TcpStream::connect(address)).await.ok()?.ok()?;
    let bearer = timeout(ANSWER_WITHIN, tls::claimed_identity(stream)).await.ok()??;
    match bearer.subject {
        Subject::Node(node) => Some((bearer.cluster, node)),
        Subject::Client(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;
    use tokio_rustls::TlsAcceptor;

    use super::*;
    use crate::net::own_process;

    #[tokio::test]
    async fn any_listener_counts_except_a_node_that_awaits_an_invitation() {
        if own_process::delegate() {
            return;
        }
        let listener = TcpListener::bind(own_process::any_port()).await.unwrap();
        let address = listener.local_addr().unwrap();
        let closes = async { drop(listener.accept().await.unwrap()) };
        assert!(tokio::join!(answers(address), closes).0, "something else");
        let waits = async {
            let (stream, _) = listener.accept().await.unwrap();
            let _refused = TlsAcceptor::from(tls::introduction_server().unwrap()).accept(stream).await;
        };
        assert!(!tokio::join!(answers(address), waits).0, "it is in no cluster");
        drop(listener);
        assert!(!answers(address).await, "nobody is there");
    }
}
