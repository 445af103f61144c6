//! An HTTP client for an agent's Unix socket, TLS port or plain HTTP listener.

use std::error::Error;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::{Bytes, Incoming};
use hyper::client::conn::http1;
use hyper::header::{CONTENT_TYPE, HOST, HeaderMap};
use tokio_util::codec::{FramedRead, LinesCodec, LinesCodecError};
use tokio_util::io::StreamReader;

use hyper::{Method, Request, Response, Uri};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, UnixStream};
use tokio::time::timeout;

use super::unix::GROUP;
use crate::net::identity::Credentials;
use crate::net::sockets;
use crate::net::tls::{self, Expect, Service};

/// How long connecting may take, TLS included.
pub const CONNECT_TIME_MAX: Duration = Duration::from_secs(5);
/// The default timeout for a complete response. Some requests wait for an operation to finish.
pub(crate) const ANSWER_TIME_MAX: Duration = Duration::from_secs(120);
/// The size limit of a buffered response. The longest is a whole history, whose default limit is 64 MiB.
pub const ANSWER_MAX_BYTES: usize = 256 << 20;
/// The size limit of one line in a streamed response.
pub(crate) const LINE_MAX_BYTES: usize = 1 << 20;

/// An HTTP request and its timeouts.
#[derive(Clone, Debug)]
pub struct Call {
    pub method: Method,
    /// The path and query string.
    pub path: String,
    /// Further headers.
    pub headers: Vec<(&'static str, String)>,
    /// JSON, unless the headers specify another type.
    pub body: Option<Vec<u8>>,
    /// How long connecting may take, TLS included.
    pub connect_within: Duration,
    /// The timeout for the complete response.
    pub within: Duration,
}

impl Call {
    /// A request with no body and the default timeouts.
    pub fn new(method: Method, path: impl Into<String>) -> Self {
        let connect_within = CONNECT_TIME_MAX;
        let within = ANSWER_TIME_MAX;
        Self { method, path: path.into(), headers: Vec::new(), body: None, connect_within, within }
    }

    fn request(&self) -> Result<Request<Full<Bytes>>, HttpError> {
        let unsent = |why: String| HttpError::Unreachable { why };
        let uri: Uri =
            self.path.parse().map_err(|e| unsent(format!("'{}' is not a valid request path: {e}", self.path)))?;
        let mut builder = Request::builder().method(self.method.clone()).uri(uri);
        let typed = self.headers.iter().any(|(name, _)| CONTENT_TYPE == *name);
        if self.body.is_some() && !typed {
            builder = builder.header(CONTENT_TYPE, "application/json");
        }
        for (name, value) in &self.headers {
            builder = builder.header(*name, value);
        }
        builder.body(Full::from(self.body.clone().unwrap_or_default())).map_err(|e| unsent(e.to_string()))
    }
}

/// How to reach an agent. Each request opens a new connection.
#[derive(Clone, Debug)]
pub enum Endpoint {
    /// This machine's agent.
    Unix(PathBuf),
    /// An unauthenticated plain HTTP listener.
    Plain(SocketAddr),
    /// A remote agent.
    Tls {
        address: SocketAddr,
        /// The identity that the server must prove.
        expect: Expect,
        /// A member's or an operator's certificate.
        credentials: Arc<Credentials>,
    },
}

/// Why a request got no response.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HttpError {
    /// The request was not sent; nothing was changed.
    #[error("{why}")]
    Unreachable { why: String },
    /// The request was sent, but no complete response arrived.
    #[error("{why}. The request may or may not have been carried out; check with `pkgctl status`")]
    Lost { why: String },
}

/// A complete response.
#[derive(Clone, Debug)]
pub struct HttpResponse {
    pub status: u16,
    pub headers: HeaderMap,
    pub body: Vec<u8>,
}

impl HttpResponse {
    /// A header's value, or `None` if it is missing or not text.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name).and_then(|value| value.to_str().ok())
    }
}

impl Endpoint {
    /// Sends a request with an optional JSON body, and reads the response within [`ANSWER_TIME_MAX`].
    ///
    /// # Errors
    /// [`HttpError`]. An HTTP error status is returned as a response.
    pub async fn request(&self, method: &str, path: &str, body: Option<Vec<u8>>) -> Result<HttpResponse, HttpError> {
        self.request_within(ANSWER_TIME_MAX, method, path, body).await
    }

    /// Like [`Self::request`], with a custom timeout.
    pub async fn request_within(
        &self,
        within: Duration,
        method: &str,
        path: &str,
        body: Option<Vec<u8>>,
    ) -> Result<HttpResponse, HttpError> {
        let method = method.parse().map_err(|e| HttpError::Unreachable { why: format!("'{method}': {e}") })?;
        let call = Call { within, body, ..Call::new(method, path) };
        self.call(&call).await
    }

    /// Sends a request and reads the complete response.
    ///
    /// # Errors
    /// As for [`Self::request`].
    pub async fn call(&self, call: &Call) -> Result<HttpResponse, HttpError> {
        let within = call.within;
        let work = async {
            let (head, body) = self.exchange_within(call.connect_within, call.request()?).await?.into_parts();
            let body = Limited::new(body, ANSWER_MAX_BYTES).collect().await;
            let lost = |e| HttpError::Lost { why: format!("the agent's response was interrupted: {e}") };
            let body = body.map_err(lost)?.to_bytes().to_vec();
            Ok(HttpResponse { status: head.status.as_u16(), headers: head.headers, body })
        };
        let late = |_| HttpError::Lost { why: format!("{} did not answer within {within:?}", self.name()) };
        timeout(within, work).await.map_err(late)?
    }

    /// Sends a request and streams the response line by line, without a time limit. The caller must check the status.
    ///
    /// # Errors
    /// [`HttpError`] if the response headers do not arrive within the call's timeout.
    pub async fn lines(&self, call: &Call) -> Result<(u16, Lines), HttpError> {
        let late = |_| HttpError::Lost { why: format!("{} did not answer within {:?}", self.name(), call.within) };
        let asking = self.exchange_within(call.connect_within, call.request()?);
        let answer = timeout(call.within, asking).await.map_err(late)??;
        let status = answer.status().as_u16();
        Ok((status, Lines::new(answer.into_body())))
    }

    /// Sends a request unchanged, except for a default `Host` header, and leaves the response body unread. Followers
    /// use this to forward requests to the leader.
    ///
    /// # Errors
    /// [`HttpError`].
    pub async fn exchange(&self, request: Request<Full<Bytes>>) -> Result<Response<Incoming>, HttpError> {
        self.exchange_within(CONNECT_TIME_MAX, request).await
    }

    async fn exchange_within(
        &self,
        connect_within: Duration,
        mut request: Request<Full<Bytes>>,
    ) -> Result<Response<Incoming>, HttpError> {
        request.headers_mut().entry(HOST).or_insert(hyper::header::HeaderValue::from_static("pkgctl"));
        let work = self.connect();
        let late = |_| self.unreachable(&format!("no connection within {connect_within:?}"));
        let stream = timeout(connect_within, work).await.map_err(late)??;
        // A server that refuses the certificate has not read the request.
        let lost = |e: hyper::Error| match io_cause(&e).and_then(tls::refused_certificate) {
            Some(why) => self.unreachable(&why),
            None => HttpError::Lost { why: format!("lost the connection to {}: {}", self.name(), cause(&e)) },
        };
        let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await.map_err(lost)?;
        // The task ends with the response body, or when body and sender are dropped. The sender also reports its
        // errors.
        tokio::spawn(connection);
        sender.send_request(request).await.map_err(lost)
    }

    async fn connect(&self) -> Result<Box<dyn Stream>, HttpError> {
        match self {
            Endpoint::Unix(path) => match UnixStream::connect(path).await {
                Ok(stream) => Ok(Box::new(stream)),
                Err(e) => Err(HttpError::Unreachable { why: no_socket(path, &e) }),
            },
            Endpoint::Plain(address) => match TcpStream::connect(address).await {
                Ok(stream) => Ok(Box::new(stream)),
                Err(e) => Err(self.unreachable(&e.to_string())),
            },
            Endpoint::Tls { address, expect, credentials } => {
                let stream = TcpStream::connect(address).await.map_err(|e| self.unreachable(&e.to_string()))?;
                sockets::tune(&stream).map_err(|e| self.unreachable(&e.to_string()))?;
                let config = tls::client(credentials, Service::Http, *expect);
                let config = config.map_err(|e| self.unreachable(&e.to_string()))?;
                let stream = tls::connect(&config, Service::Http, stream).await;
                Ok(Box::new(stream.map_err(|e| self.unreachable(&e.to_string()))?))
            }
        }
    }

    fn name(&self) -> String {
        match self {
            Endpoint::Unix(_) => "the agent".into(),
            Endpoint::Plain(address) => format!("the server at {address}"),
            Endpoint::Tls { address, .. } => format!("the agent at {address}"),
        }
    }

    fn unreachable(&self, why: &str) -> HttpError {
        HttpError::Unreachable { why: format!("cannot reach {}: {why}", self.name()) }
    }
}

pub(super) trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}
impl<T: AsyncRead + AsyncWrite + Unpin + Send> Stream for T {}

/// The innermost cause, which is the most specific: a TLS alert rather than "connection error".
fn cause(error: &hyper::Error) -> String {
    io_cause(error).map_or_else(|| causes(error).last().map_or_default(ToString::to_string), tls::explain)
}

fn io_cause(error: &hyper::Error) -> Option<&io::Error> {
    causes(error).find_map(|cause| cause.downcast_ref())
}

fn causes(error: &hyper::Error) -> impl Iterator<Item = &(dyn Error + 'static)> {
    std::iter::successors(Some(error as &(dyn Error + 'static)), |cause| (*cause).source())
}

fn no_socket(path: &std::path::Path, error: &io::Error) -> String {
    let path = path.display();
    match error.kind() {
        io::ErrorKind::PermissionDenied => format!(
            "permission denied for {path}: run the command as root, or as a member of the group {GROUP} if it exists \
             (membership is equivalent to root access)"
        ),
        _ => format!("cannot reach the agent at {path} ({error})"),
    }
}

/// A streamed response, read line by line.
pub struct Lines(FramedRead<StreamReader<BoxStream<'static, io::Result<Bytes>>, Bytes>, LinesCodec>);

impl Lines {
    fn new(body: Incoming) -> Self {
        let chunks = body.into_data_stream().map_err(|e| io::Error::other(cause(&e).to_string())).boxed();
        Self(FramedRead::new(StreamReader::new(chunks), LinesCodec::new_with_max_length(LINE_MAX_BYTES)))
    }

    /// The next line without its terminator, or `None` at the end of the response. It has no timeout and is
    /// cancel-safe.
    ///
    /// # Errors
    /// [`HttpError::Lost`] if the response was interrupted or a line exceeds [`LINE_MAX_BYTES`].
    pub async fn next(&mut self) -> Result<Option<String>, HttpError> {
        let why = match self.0.try_next().await {
            Ok(line) => return Ok(line),
            Err(LinesCodecError::MaxLineLengthExceeded) => {
                format!("the agent sent a line of more than {LINE_MAX_BYTES} bytes")
            }
            Err(LinesCodecError::Io(e)) => format!("the agent's response was interrupted: {e}"),
        };
        Err(HttpError::Lost { why })
    }
}
