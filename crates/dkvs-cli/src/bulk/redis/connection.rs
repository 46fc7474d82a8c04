//! An authenticated connection to one Redis server, and its errors in words.

use std::cell::Cell;
use std::path::Path;
use std::time::Duration;

use dkvs::Bytes;
use redis::aio::MultiplexedConnection;
use redis::{AsyncConnectionConfig, ClientTlsConfig, FromRedisValue, TlsCertificates, Value as Reply};
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};

use crate::args::bulk::TlsFiles;
use crate::args::redis_url::RedisUrl;
use crate::failure::Failure;
use crate::input::{self, ValueArg};
use crate::printable::{escaped, one_line};

/// The `COUNT` hint for `SCAN`.
const SCAN_COUNT: &[u8] = b"1000";

/// Longest wait for a connection.
const CONNECT_MAX: Duration = Duration::from_secs(30);

/// Longest file of certificates. A system's bundle has about 200 kB.
const PEM_LEN_MAX: usize = 4 << 20;

pub(super) const MOVING: &str =
    "slots of this Redis Cluster are moving, so keys could be missed: import when resharding is over";

/// A Redis server, and the certificates for it.
#[derive(Clone)]
pub(crate) struct Server {
    pub(super) url: RedisUrl,
    certificates: TlsCertificates,
}

pub(super) struct Redis {
    pub(super) url: RedisUrl,
    connection: MultiplexedConnection,
    has_answered: Cell<bool>,
}

impl Server {
    /// Reads the files. It does not connect yet.
    pub(crate) fn new(url: &RedisUrl, files: &TlsFiles) -> Result<Self, Failure> {
        let certificate = |path| pem::<CertificateDer<'_>>(path, "certificate");
        let root_cert = files.cacert.as_deref().map(certificate).transpose()?;
        let client_tls = match (&files.cert, &files.cert_key) {
            (Some(cert), Some(key)) => Some(ClientTlsConfig {
                client_cert: certificate(cert)?,
                client_key: pem::<PrivateKeyDer<'_>>(key, "unencrypted private key")?,
            }),
            _ => None,
        };
        Ok(Self { url: url.clone(), certificates: TlsCertificates { client_tls, root_cert } })
    }

    /// The same login at another server.
    pub(super) fn at(&self, host: &str, port: u16) -> Self {
        Self { url: self.url.at(host, port), certificates: self.certificates.clone() }
    }

    /// Logs in, and selects the database of the URL.
    pub(super) async fn connect(&self) -> Result<Redis, Failure> {
        let url = &self.url;
        // No response timeout, because long values are slow.
        let config =
            AsyncConnectionConfig::new().set_connection_timeout(Some(CONNECT_MAX)).set_response_timeout(None);
        let connect = async {
            let client = if url.is_tls {
                redis::Client::build_with_tls(url.server()?, self.certificates.clone())
            } else {
                redis::Client::open(url.server()?)
            };
            client?.get_multiplexed_async_connection_with_config(&config).await
        };
        let connection = connect.await.map_err(|error| {
            let is_untrusted = error.to_string().contains("UnknownIssuer");
            let hint =
                if is_untrusted { "; name the certificate of its authority with --cacert" } else { "" };
            failed(url, &format!("cannot connect: {error}{hint}"))
        })?;
        let mut redis = Redis { url: url.clone(), connection, has_answered: Cell::new(false) };
        if let Some(password) = &url.password {
            let login = url.user.iter().chain([password]).map(String::as_bytes);
            redis.ask::<()>(&Vec::from_iter([&b"AUTH"[..]].into_iter().chain(login))).await?;
        }
        redis.select(url.database).await?;
        Ok(redis)
    }
}

/// Reads a file that must have a `T`. Otherwise the mistake would only show as a failed handshake.
fn pem<T: PemObject>(path: &Path, what: &str) -> Result<Vec<u8>, Failure> {
    let bytes = input::load(&ValueArg::File(path.into()), PEM_LEN_MAX)?;
    match T::from_pem_slice(&bytes) {
        Ok(_) => Ok(bytes.into()),
        Err(_) => Err(Failure::Usage(format!("{} has no {what} in the PEM format", path.display()))),
    }
}

impl Redis {
    pub(super) async fn select(&mut self, database: i64) -> Result<(), Failure> {
        self.url.database = database;
        self.ask(&[b"SELECT", database.to_string().as_bytes()]).await
    }

    /// Pipelines commands. Their errors are among the replies.
    pub(super) async fn ask_all(&self, commands: &[Vec<&[u8]>]) -> Result<Vec<Reply>, Failure> {
        if commands.is_empty() {
            return Ok(Vec::new());
        }
        let mut pipeline = redis::pipe();
        for command in commands {
            pipeline.add_command(redis::Cmd::new()).arg(command);
        }
        let replies = self.connection.clone().send_packed_commands(&pipeline, 0, commands.len()).await;
        self.has_answered.set(self.has_answered.get() || replies.is_ok());
        replies.map_err(|error| match (error.is_io_error(), self.has_answered.get()) {
            (true, true) => self.failed(&format!("the connection has ended: {error}")),
            (true, false) if self.url.is_tls => self.failed(
                "it closed the connection; if it asks for a client certificate, give one that it trusts with \
                 --cert and --key",
            ),
            (true, false) => {
                self.failed("it closed the connection; is it a Redis server? For TLS, use rediss://")
            }
            (false, _) => self.nonsense(),
        })
    }

    /// Sends one command. Its error is a reply.
    pub(super) async fn reply_to(&self, command: &[&[u8]]) -> Result<Reply, Failure> {
        self.ask_all(&[command.to_vec()]).await?.pop().ok_or_else(|| self.nonsense())
    }

    /// Sends one command, which must succeed.
    pub(super) async fn ask<A: FromRedisValue>(&self, command: &[&[u8]]) -> Result<A, Failure> {
        let reply = self.reply_to(command).await?;
        match error_in(&reply) {
            Some(reason) if reason.starts_with("NOAUTH") => {
                Err(self.failed("it needs a password: redis://:PASSWORD@HOST:PORT"))
            }
            Some(reason) => Err(self.failed(&reason)),
            None => self.parse(reply),
        }
    }

    /// The text of a reply. `None` if the command is unknown or not allowed.
    pub(super) async fn text_if_allowed(&self, command: &[&[u8]]) -> Result<Option<String>, Failure> {
        let Reply::BulkString(text) = self.reply_to(command).await? else { return Ok(None) };
        Ok(Some(String::from_utf8_lossy(&text).into_owned()))
    }

    /// The next cursor, and some keys.
    pub(super) async fn scan(&self, cursor: u64) -> Result<(u64, Vec<Bytes>), Failure> {
        self.ask(&[b"SCAN", cursor.to_string().as_bytes(), b"COUNT", SCAN_COUNT]).await
    }

    /// The result of a command on a key. `None` if the key has another type than the command needs.
    pub(super) fn of_key<A: FromRedisValue>(&self, key: &[u8], reply: Reply) -> Result<Option<A>, Failure> {
        match error_in(&reply) {
            None => self.parse(reply).map(Some),
            Some(reason) if reason.starts_with("WRONGTYPE") => Ok(None),
            Some(_) => Err(self.unreadable(key, &[reply])),
        }
    }

    fn parse<A: FromRedisValue>(&self, reply: Reply) -> Result<A, Failure> {
        A::from_redis_value(reply).map_err(|_| self.nonsense())
    }

    /// The failure for the first error among the replies about a key.
    pub(super) fn unreadable(&self, key: &[u8], replies: &[Reply]) -> Failure {
        match replies.iter().find_map(error_in) {
            Some(reason) if reason.starts_with("MOVED ") || reason.starts_with("ASK ") => self.failed(MOVING),
            Some(reason) => self.failed(&format!("cannot read the key {}: {reason}", escaped(key))),
            None => self.nonsense(),
        }
    }

    pub(super) fn nonsense(&self) -> Failure {
        self.failed("it sent another reply than Redis would; is it a Redis server?")
    }

    pub(super) fn failed(&self, reason: &str) -> Failure {
        failed(&self.url, reason)
    }
}

/// The text of an error reply, as Redis sent it.
pub(super) fn error_in(reply: &Reply) -> Option<String> {
    let Reply::ServerError(error) = reply else { return None };
    Some(format!("{} {}", error.code(), error.details().unwrap_or_default()))
}

pub(super) fn failed(url: &RedisUrl, reason: &str) -> Failure {
    Failure::Redis { url: one_line(&url.to_string()), reason: one_line(reason) }
}
