//! Posts to an address somewhere on the web: whom the machine's certificates vouch for, and no redirects.

use std::net::ToSocketAddrs;
use std::sync::Arc;
use std::time::Duration;

use http_body_util::Full;
use hyper::body::Bytes;
use hyper::client::conn::http1;
use hyper::header::{CONNECTION, CONTENT_TYPE, HOST, USER_AGENT};
use hyper::{Request, Uri};
use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, RootCertStore};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use super::client::Stream;
use crate::blocking;
use crate::net::tls;

/// Posts JSON; any answer of the second hundred is a good one.
///
/// # Errors
/// What went wrong, without the address, which may hold a secret.
pub async fn post(url: &str, body: Vec<u8>, within: Duration) -> Result<(), String> {
    let late = |_| format!("no response within {within:?}");
    timeout(within, deliver(url, body)).await.map_err(late)?
}

async fn deliver(url: &str, body: Vec<u8>) -> Result<(), String> {
    let uri: Uri = url.parse().map_err(|e| format!("invalid URL: {e}"))?;
    let host = uri.host().ok_or("the URL has no host")?;
    let is_secret = uri.scheme_str() == Some("https");
    let port = uri.port_u16().unwrap_or(if is_secret { 443 } else { 80 });
    let bare = host.trim_start_matches('[').trim_end_matches(']');
    let stream = connect(bare.to_owned(), port).await.map_err(|e| format!("{host} cannot be reached: {e}"))?;
    let stream: Box<dyn Stream> = if is_secret { encrypted(bare, stream).await? } else { Box::new(stream) };
    let path = uri.path_and_query().map_or("/", |path| path.as_str());
    let request = Request::post(path)
        .header(HOST, uri.authority().map_or(host, |authority| authority.as_str()))
        .header(USER_AGENT, "pkgctl")
        .header(CONTENT_TYPE, "application/json")
        .header(CONNECTION, "close")
        .body(Full::<Bytes>::from(body))
        .map_err(|e| e.to_string())?;
    let broke_off = |e: hyper::Error| format!("lost the connection to {host}: {e}");
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await.map_err(broke_off)?;
    let driven = tokio::spawn(connection);
    let answer = sender.send_request(request).await.map_err(broke_off);
    driven.abort();
    let status = answer?.status();
    if status.is_success() { Ok(()) } else { Err(format!("{host} answered {status}")) }
}

async fn connect(host: String, port: u16) -> std::io::Result<TcpStream> {
    let addresses = blocking::run(format!("host {host}"), move || (host, port).to_socket_addrs()).await??;
    TcpStream::connect(addresses.as_slice()).await
}

async fn encrypted(host: &str, stream: TcpStream) -> Result<Box<dyn Stream>, String> {
    let mut roots = RootCertStore::empty();
    let loaded = blocking::run("CA certificates", rustls_native_certs::load_native_certs).await;
    roots.add_parsable_certificates(loaded.map_err(|e| e.to_string())?.certs);
    if roots.is_empty() {
        return Err("this machine has no CA certificates: install ca-certificates".to_owned());
    }
    let builder = ClientConfig::builder_with_provider(tls::provider().into());
    let builder = builder.with_safe_default_protocol_versions().map_err(|e| e.to_string())?;
    let config = builder.with_root_certificates(roots).with_no_client_auth();
    let name = ServerName::try_from(host.to_owned()).map_err(|e| format!("'{host}' is not a valid host name: {e}"))?;
    let stream = TlsConnector::from(Arc::new(config)).connect(name, stream).await;
    Ok(Box::new(stream.map_err(|e| format!("TLS handshake with {host} failed: {e}"))?))
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    /// Answers one request with that, and answers what was sent.
    async fn served(answer: &'static str) -> (String, tokio::task::JoinHandle<String>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("127.0.0.1:{}/hook?key=SECRET", listener.local_addr().unwrap().port());
        let heard = tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut said = Vec::new();
            // A TLS client says hello first, and then waits.
            while !said.ends_with(b"}") && !said.starts_with(&[0x16]) {
                let read = stream.read_buf(&mut said).await.unwrap();
                if read == 0 {
                    break;
                }
            }
            let _ = stream.write_all(answer.as_bytes()).await;
            String::from_utf8_lossy(&said).into_owned()
        });
        (url, heard)
    }

    const WITHIN: Duration = Duration::from_secs(20);

    #[tokio::test]
    async fn json_is_posted_and_an_answer_that_is_no_success_is_told_without_the_address() {
        let (url, heard) = served("HTTP/1.1 204 x\r\n\r\n").await;
        post(&format!("http://{url}"), b"{\"a\":1}".to_vec(), WITHIN).await.unwrap();
        let said = heard.await.unwrap();
        assert!(said.starts_with("POST /hook?key=SECRET HTTP/1.1") && said.ends_with("{\"a\":1}"), "{said}");
        let (url, _heard) = served("HTTP/1.1 404 x\r\ncontent-length: 0\r\n\r\n").await;
        let why = post(&format!("http://{url}"), b"{}".to_vec(), WITHIN).await.unwrap_err();
        assert!(why.contains("404") && !why.contains("SECRET"), "{why}");
    }

    #[tokio::test]
    async fn nobody_is_told_who_does_not_prove_who_it_is() {
        let (url, _heard) = served("this is no TLS").await;
        let why = post(&format!("https://{url}"), b"{}".to_vec(), WITHIN).await.unwrap_err();
        assert!(why.contains("TLS handshake with") || why.contains("install ca-certificates"), "{why}");
    }
}
