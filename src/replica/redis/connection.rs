//! The control connection to a server. It stays open, even after a timeout, because clients may exhaust `maxclients` meanwhile.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::time::Duration;

use redis::aio::MultiplexedConnection;
use redis::{AsyncConnectionConfig, Cmd, FromRedisValue, RedisConnectionInfo, RedisError, cmd};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, UnixStream};
use tokio::time::timeout;

use super::reading::Reading;
use crate::engine::replication::ServerAddress;
use crate::engine::reporting::output::quoted;

/// Where a server listens, and how to log in.
#[derive(Clone)]
pub(super) struct Endpoint {
    pub address: ServerAddress,
    pub login: Option<Login>,
}

#[derive(Clone)]
pub(super) struct Login {
    /// None for the default user.
    pub user: Option<String>,
    pub password: String,
}

/// Why a command had no result. Only `Silent` suggests a hang.
#[derive(Debug, thiserror::Error)]
pub(super) enum Failure {
    #[error("Redis did not answer within {}", humantime::format_duration(*.0))]
    Silent(Duration),
    #[error("Redis does not listen on {0}")]
    NotListening(ServerAddress),
    #[error("Redis has closed the control connection, as it does while maxclients is exhausted")]
    Disconnected,
    #[error("Redis is loading its data")]
    Loading,
    #[error("Redis is busy with a script or function")]
    Busy,
    #[error("Redis cannot save its data")]
    CannotSave,
    #[error("Redis does not accept the password in its configuration file")]
    NotLoggedIn,
    /// The command is denied, renamed or has failed.
    #[error("Redis has answered {0}")]
    Rejected(String),
}

impl From<RedisError> for Failure {
    fn from(error: RedisError) -> Self {
        match error.code() {
            None => Self::Disconnected,
            Some("LOADING") => Self::Loading,
            Some("BUSY") => Self::Busy,
            Some("MISCONF") => Self::CannotSave,
            Some("NOAUTH") => Self::NotLoggedIn,
            Some(code) => Self::Rejected(quoted(&format!("{code} {}", error.detail().unwrap_or_default()))),
        }
    }
}

/// Connects when it is first used, and again after the server has closed the connection.
pub(super) struct Connection {
    pub endpoint: Endpoint,
    open: Option<MultiplexedConnection>,
}

impl Connection {
    pub(super) fn new(endpoint: Endpoint) -> Self {
        Self { endpoint, open: None }
    }

    pub(super) async fn read(&mut self, limit: Duration) -> Result<Reading, Failure> {
        // INFO lists the first word of each error that a script has returned, which can be any bytes.
        let bytes: Vec<u8> = self.query(&cmd("INFO"), limit).await?;
        Reading::parse(&String::from_utf8_lossy(&bytes))
            .ok_or_else(|| Failure::Rejected("INFO without its replication section".to_owned()))
    }

    /// Runs a command whose result is not needed.
    pub(super) async fn run(&mut self, words: &[&str], limit: Duration) -> Result<(), Failure> {
        self.query(Cmd::new().arg(words), limit).await
    }

    /// The value of a setting. None if the server denies `CONFIG`, as hardened ones do.
    pub(super) async fn setting(&mut self, name: &str, limit: Duration) -> Result<Option<String>, Failure> {
        match self.query::<(String, Vec<u8>)>(cmd("CONFIG").arg("GET").arg(name), limit).await {
            Ok((_, value)) => Ok(Some(String::from_utf8_lossy_owned(value))),
            Err(Failure::Rejected(_)) => Ok(None),
            Err(failure) => Err(failure),
        }
    }

    /// Makes the server a replica of `primary`.
    pub(super) async fn follow(&mut self, primary: SocketAddr, limit: Duration) -> Result<(), Failure> {
        self.run(&["REPLICAOF", &primary.ip().to_string(), &primary.port().to_string()], limit).await
    }

    async fn query<T: FromRedisValue>(&mut self, command: &Cmd, limit: Duration) -> Result<T, Failure> {
        let exchange = async {
            let mut open = match &self.open {
                Some(open) => open.clone(),
                None => self.open.insert(connect(&self.endpoint).await?).clone(),
            };
            Ok(command.query_async(&mut open).await?)
        };
        let result = timeout(limit, exchange).await.unwrap_or(Err(Failure::Silent(limit)));
        if matches!(result, Err(Failure::Disconnected | Failure::NotLoggedIn)) {
            self.open = None;
        }
        result
    }
}

trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> Stream for S {}

async fn open_stream(address: &ServerAddress) -> io::Result<Box<dyn Stream>> {
    match address {
        ServerAddress::Tcp(address) => {
            let stream = TcpStream::connect(address).await?;
            let _ = stream.set_nodelay(true);
            Ok(Box::new(stream))
        }
        ServerAddress::Unix(path) => Ok(Box::new(UnixStream::connect(path).await?)),
    }
}

async fn connect(endpoint: &Endpoint) -> Result<MultiplexedConnection, Failure> {
    let stream = open_stream(&endpoint.address).await.map_err(|error| match error.kind() {
        ErrorKind::ConnectionReset => Failure::Disconnected,
        _ => Failure::NotListening(endpoint.address.clone()),
    })?;
    let settings = RedisConnectionInfo::default().set_skip_set_lib_name();
    let limits = AsyncConnectionConfig::new().set_response_timeout(None);
    let (mut connection, transport) = MultiplexedConnection::new_with_config(&settings, stream, limits).await?;
    tokio::task::spawn_local(transport);
    if let Some(Login { user, password }) = &endpoint.login {
        // A server that was started before the password was added needs none. Any other refuses the next command.
        let _ = cmd("AUTH").arg(user).arg(password).exec_async(&mut connection).await;
    }
    Ok(connection)
}
