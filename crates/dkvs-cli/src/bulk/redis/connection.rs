//! An authenticated connection to one Redis server.

use std::io;
use std::rc::Rc;
use std::time::Duration;

use dkvs::Bytes;
use redis::{FromRedisValue, Value as Reply};
use tokio::io::AsyncWriteExt;
use tokio::sync::Mutex;
use tokio::time::timeout;

use super::peer::{Peer, error_in, failed};
use super::replies::Replies;
use super::socket::{Certificates, RedisSocket};
use crate::args::bulk::TlsFiles;
use crate::args::redis_url::RedisUrl;
use crate::failure::Failure;

/// The `COUNT` hint for `SCAN`.
const SCAN_COUNT: &[u8] = b"1000";

/// Longest wait for a connection. Replies have no timeout, because long values are slow.
const CONNECT_MAX: Duration = Duration::from_secs(30);

/// A Redis server, and the certificates for it.
#[derive(Clone)]
pub(crate) struct Server {
    pub(super) url: RedisUrl,
    certificates: Rc<Certificates>,
}

pub(super) struct Redis {
    pub(super) peer: Peer,
    socket: Mutex<RedisSocket>,
}

impl Server {
    /// Reads the files. It does not connect yet.
    pub(crate) fn new(url: &RedisUrl, files: &TlsFiles) -> Result<Self, Failure> {
        Ok(Self { url: url.clone(), certificates: Certificates::read(files)?.into() })
    }

    /// The same login at another server.
    pub(super) fn at(&self, host: &str, port: u16) -> Self {
        Self { url: self.url.at(host, port), certificates: self.certificates.clone() }
    }

    /// Logs in, and selects the database of the URL.
    pub(super) async fn connect(&self) -> Result<Redis, Failure> {
        let url = &self.url;
        let opened = timeout(CONNECT_MAX, Box::pin(RedisSocket::open(url, &self.certificates))).await;
        let socket = opened.map_err(io::Error::from).flatten().map_err(|error| {
            let is_untrusted = error.to_string().contains("UnknownIssuer");
            let hint =
                if is_untrusted { "; name the certificate of its authority with --cacert" } else { "" };
            failed(url, &format!("cannot connect: {error}{hint}"))
        })?;
        let mut redis = Redis { peer: Peer::new(url.clone()), socket: socket.into() };
        if let Some(password) = &url.password {
            let login = url.user.iter().chain([password]).map(String::as_bytes);
            redis.ask::<()>(&Vec::from_iter([&b"AUTH"[..]].into_iter().chain(login))).await?;
        }
        redis.select(url.database).await?;
        Ok(redis)
    }
}

impl Redis {
    pub(super) async fn select(&mut self, database: i64) -> Result<(), Failure> {
        self.peer.url.database = database;
        self.ask(&[b"SELECT", database.to_string().as_bytes()]).await
    }

    /// Pipelines commands. Their errors are among the replies.
    pub(super) async fn ask_all(&self, commands: &[Vec<&[u8]>]) -> Result<Vec<Reply>, Failure> {
        self.exchange(commands, async |replies| replies.several(commands.len()).await).await
    }

    /// Pipelines commands, while `read` takes all their replies. After a failure the connection is of no use.
    pub(super) async fn exchange<T>(
        &self,
        commands: &[Vec<&[u8]>],
        read: impl AsyncFnOnce(&mut Replies<'_>) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let mut pipeline = redis::pipe();
        for command in commands {
            pipeline.add_command(redis::Cmd::new()).arg(command);
        }
        let RedisSocket { reader, writer } = &mut *self.socket.lock().await;
        let write = async {
            writer
                .write_all(&pipeline.get_packed_pipeline())
                .await
                .map_err(|error| self.peer.ended(&error))?;
            writer.flush().await.map_err(|error| self.peer.ended(&error))
        };
        let mut replies = Replies::new(&self.peer, reader);
        let ((), result) = tokio::try_join!(write, Box::pin(read(&mut replies)))?;
        self.peer.note_answer();
        Ok(result)
    }

    /// Sends one command. Its error is a reply.
    pub(super) async fn reply_to(&self, command: &[&[u8]]) -> Result<Reply, Failure> {
        self.ask_all(&[command.to_vec()]).await?.pop().ok_or_else(|| self.peer.nonsense())
    }

    /// Sends one command, which must succeed.
    pub(super) async fn ask<A: FromRedisValue>(&self, command: &[&[u8]]) -> Result<A, Failure> {
        let reply = self.reply_to(command).await?;
        match error_in(&reply) {
            Some(reason) if reason.starts_with("NOAUTH") => {
                Err(self.peer.failed("it needs a password: redis://:PASSWORD@HOST:PORT"))
            }
            Some(reason) => Err(self.peer.failed(&reason)),
            None => self.peer.parse(reply),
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
}
