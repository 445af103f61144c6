//! Whether a service on the network answers as it should, asked as its clients do.

use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::time::Duration;

use http_body_util::Empty;
use hyper::Request;
use hyper::body::Bytes;
use hyper::client::conn::http1;
use hyper::header::{CONNECTION, HOST, USER_AGENT};
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::package::{Millis, Page};

/// Whether a connection is taken there.
///
/// # Errors
/// What was seen instead.
pub async fn tcp(address: SocketAddr, within: Duration) -> Result<(), String> {
    connect(address, within).await.map(|_| ())
}

/// Whether a page is answered with its status.
///
/// # Errors
/// What was seen instead.
pub async fn http(page: &Page, within: Duration) -> Result<(), String> {
    let get = async {
        let stream = connect(page.address, within).await?;
        let broke_off = |error: hyper::Error| format!("{page} did not return a valid HTTP response: {error}");
        let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await.map_err(broke_off)?;
        let request = Request::get(page.path.as_str())
            .header(HOST, page.address.to_string())
            .header(USER_AGENT, "pkgctl")
            .header(CONNECTION, "close")
            .body(Empty::<Bytes>::new())
            .map_err(|error| format!("cannot request {page}: {error}"))?;
        let answer = async {
            let answer = sender.send_request(request).await.map_err(broke_off)?;
            match answer.status().as_u16() {
                status if status == page.status => Ok(()),
                other => Err(format!("{page} returned {other} instead of {}", page.status)),
            }
        };
        let mut answer = pin!(answer);
        tokio::select! {
            biased;
            answer = &mut answer => answer,
            // It drives the request; when it ends, there is an answer, or never will be one.
            _ = connection => answer.await,
        }
    };
    let late = || format!("{page} did not respond within {}", Millis::from(within));
    timeout(within, get).await.unwrap_or_else(|_| Err(late()))
}

async fn connect(address: SocketAddr, within: Duration) -> Result<TcpStream, String> {
    match timeout(within, TcpStream::connect(address)).await {
        // Where nobody listens at a port that the kernel may choose for clients, a connection can meet itself.
        Ok(Ok(stream)) if stream.local_addr().ok() == Some(address) => {
            Err(format!("nothing is listening on {address}"))
        }
        Ok(Ok(stream)) => Ok(stream),
        Ok(Err(error)) if error.kind() == io::ErrorKind::ConnectionRefused => {
            Err(format!("nothing is listening on {address}"))
        }
        Ok(Err(error)) => Err(format!("{address} cannot be reached: {error}")),
        Err(_) => Err(format!("{address} did not respond within {}", Millis::from(within))),
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    const SOON: Duration = Duration::from_secs(5);

    /// Answers one request with these bytes; none: never.
    async fn served(answer: Option<&str>, status: u16, within: Duration) -> Result<(), String> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let page = Page { address: listener.local_addr().unwrap(), path: "/health?a=b".to_owned(), status };
        let serve = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut asked = vec![0; 1024];
            let count = stream.read(&mut asked).await.unwrap();
            assert!(asked[..count].starts_with(b"GET /health?a=b HTTP/1.1\r\n"));
            match answer {
                Some(answer) => stream.write_all(answer.as_bytes()).await.unwrap(),
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            asked = http(&page, within) => asked,
            () = async { serve.await; std::future::pending().await } => unreachable!(),
        }
    }

    #[tokio::test]
    async fn a_page_is_well_by_its_status_alone() {
        let ok = Some("HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok");
        assert_eq!(served(ok, 200, SOON).await, Ok(()));
        let other = served(ok, 204, SOON).await.unwrap_err();
        assert!(other.contains("returned 200 instead of 204"), "{other}");
        let garbled = served(Some("220 mail ready\r\n"), 200, SOON).await.unwrap_err();
        assert!(garbled.contains("did not return a valid HTTP response"), "{garbled}");
        let silent = served(None, 200, Duration::from_millis(50)).await.unwrap_err();
        assert!(silent.contains("did not respond within 50ms"), "{silent}");
    }

    #[tokio::test]
    async fn a_port_is_well_if_somebody_listens() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        assert_eq!(tcp(address, SOON).await, Ok(()));
        drop(listener);
        assert!(tcp(address, SOON).await.unwrap_err().contains("nothing is listening on 127.0.0.1"));
    }
}
