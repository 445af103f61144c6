//! A loopback HTTP server for tests.

use std::net::SocketAddr;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tokio_rustls::TlsAcceptor;

/// Answers each connection with the next response, repeating the last. Returns the address and the requests received.
/// A response with `connection: close` closes the connection; any other leaves it open.
pub(crate) async fn serve(responses: &[&str], tls: Option<TlsAcceptor>) -> (SocketAddr, UnboundedReceiver<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let responses: Vec<String> = responses.iter().map(|response| (*response).to_owned()).collect();
    let (sender, requests) = unbounded_channel();
    tokio::spawn(async move {
        let mut open = Vec::new();
        for response in responses.iter().chain(std::iter::repeat(responses.last().unwrap())) {
            let (stream, _) = listener.accept().await.unwrap();
            let mut stream: Box<dyn Stream> = match &tls {
                None => Box::new(stream),
                Some(tls) => match tls.accept(stream).await {
                    Ok(stream) => Box::new(stream),
                    Err(_) => continue,
                },
            };
            let _ = sender.send(request(&mut stream).await);
            let _ = stream.write_all(response.as_bytes()).await;
            let _ = stream.flush().await;
            if !response.contains("connection: close") {
                open.push(stream);
            }
        }
    });
    (address, requests)
}

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

async fn request(stream: &mut Box<dyn Stream>) -> String {
    let mut bytes = Vec::new();
    loop {
        let count = stream.read_buf(&mut bytes).await.unwrap_or(0);
        let text = String::from_utf8_lossy(&bytes).into_owned();
        let length = text.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok()).unwrap_or(0);
        if count == 0 || text.split_once("\r\n\r\n").is_some_and(|(_, body)| body.len() >= length) {
            return text;
        }
    }
}

/// A server with a self-signed certificate like those of `openssl req -x509`, and that certificate as PEM.
pub(crate) fn self_signed(name: &str) -> (TlsAcceptor, String) {
    let key = rcgen::KeyPair::generate().unwrap();
    let mut parameters = rcgen::CertificateParams::new([name.to_owned()]).unwrap();
    parameters.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let certificate = parameters.self_signed(&key).unwrap();
    let builder = rustls::ServerConfig::builder_with_provider(crate::net::tls::provider().into());
    let builder = builder.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
    let key = rustls::pki_types::PrivatePkcs8KeyDer::from(key.serialize_der());
    let config = builder.with_single_cert(vec![certificate.der().clone()], key.into()).unwrap();
    (TlsAcceptor::from(std::sync::Arc::new(config)), certificate.pem())
}
