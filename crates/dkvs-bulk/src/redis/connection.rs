//! An authenticated connection to one Redis server.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::BytesMut;
use dkvs_resp::Reply;
use tokio::io::AsyncWriteExt;
use tokio::sync::Mutex;
use tokio::time::{sleep, timeout};

use super::from_reply::FromReply;
use super::peer::{Peer, Transient, failed};
use super::replies::Replies;
use super::socket::{Certificates, RedisSocket, TlsFiles, explained};
use super::url::RedisUrl;
use crate::error::Error;
use crate::terminal::note;

/// Longest wait for a connection, and for a busy Redis.
const CONNECT_MAX: Duration = Duration::from_secs(30);

/// The pause before retrying a busy Redis.
const BUSY_PAUSE: Duration = Duration::from_millis(250);

/// A Redis server, and the certificates for it.
#[derive(Clone)]
pub struct RedisServer {
    pub(super) url: RedisUrl,
    certificates: Arc<Certificates>,
}

pub(super) struct Redis {
    pub(super) peer: Peer,
    /// Whether reads count as uses of keys, for the LRU and LFU policies.
    pub(super) touches_keys: bool,
    certificates: Arc<Certificates>,
    socket: Mutex<RedisSocket>,
}

/// Encoded commands that are sent together.
#[derive(Default)]
pub(super) struct Requests(BytesMut);

impl Requests {
    pub(super) fn push(&mut self, command: &[impl AsRef<[u8]>]) {
        Reply::begin_array(command.len(), &mut self.0);
        for word in command.iter().map(AsRef::as_ref) {
            Reply::begin_bulk(word.len(), &mut self.0);
            self.0.extend_from_slice(word);
            self.0.extend_from_slice(b"\r\n");
        }
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }
}

impl RedisServer {
    /// Reads the TLS files, but does not connect yet.
    pub fn new(url: &RedisUrl, files: &TlsFiles) -> Result<Self, Error> {
        Ok(Self { url: url.clone(), certificates: Certificates::read(files, &url.host)?.into() })
    }

    /// The same login at another server.
    pub(super) fn at(&self, host: &str, port: u16) -> Self {
        Self { url: RedisUrl { host: host.into(), port, ..self.url.clone() }, ..self.clone() }
    }

    /// Logs in, and selects the database of the URL. It waits for a Redis that is busy.
    pub(super) async fn connect(&self) -> Result<Redis, Error> {
        let mut busy_since = None;
        loop {
            let mut redis = self.open().await?;
            let Err(failure) = redis.log_in().await else { return Ok(redis) };
            let (Some(Transient::Busy), Error::Redis(reason)) = (redis.peer.take_transient(), &failure)
            else {
                return Err(failure);
            };
            let busy_since = busy_since.get_or_insert_with(|| {
                note(&format!("waiting up to {} s for {reason}", CONNECT_MAX.as_secs()));
                Instant::now()
            });
            if busy_since.elapsed() > CONNECT_MAX {
                return Err(failure);
            }
            drop(redis);
            sleep(BUSY_PAUSE).await;
        }
    }

    async fn open(&self) -> Result<Redis, Error> {
        let url = &self.url;
        let opened = timeout(CONNECT_MAX, Box::pin(RedisSocket::open(url, &self.certificates))).await;
        let socket = opened.map_err(io::Error::from).flatten();
        let socket =
            socket.map_err(|error| failed(url, &format!("cannot connect: {}", explained(&error, url))))?;
        Ok(Redis {
            peer: Peer::new(url.clone()),
            touches_keys: true,
            certificates: self.certificates.clone(),
            socket: socket.into(),
        })
    }
}

impl Redis {
    /// Replaces the connection by one to the same address and database.
    pub(super) async fn reconnect(&mut self) -> Result<(), Error> {
        // Closing lets Redis free our replies and our slot in `maxclients`. Redis may have closed the connection
        // already.
        let _closed = self.socket.get_mut().writer.shutdown().await;
        *self = self.server().connect().await?;
        Ok(())
    }

    pub(super) fn server(&self) -> RedisServer {
        RedisServer { url: self.peer.url.clone(), certificates: self.certificates.clone() }
    }

    /// The number of keys in the database. `None` if the command is not allowed.
    pub(super) async fn size(&self) -> Result<Option<u64>, Error> {
        Ok(self.peer.parse(self.reply_to(&[b"DBSIZE"]).await?).ok())
    }

    async fn log_in(&mut self) -> Result<(), Error> {
        let url = &self.peer.url;
        if let Some(password) = &url.password {
            let login = url.user.iter().chain([password]).map(String::as_bytes);
            self.ask::<()>(&Vec::from_iter([&b"AUTH"[..]].into_iter().chain(login))).await?;
        }
        if url.database != 0 {
            self.ask::<()>(&[b"SELECT", url.database.to_string().as_bytes()]).await?;
        }
        self.touches_keys = self.reply_to(&[b"CLIENT", b"NO-TOUCH", b"ON"]).await? != Reply::OK;
        // A Redis that is loading or busy refuses only commands about keys.
        self.size().await.map(drop)
    }

    /// Pipelines commands. Their errors are among the replies.
    pub(super) async fn ask_all(&self, commands: &[Vec<impl AsRef<[u8]>>]) -> Result<Vec<Reply>, Error> {
        self.exchange(commands, async |replies| replies.several(commands.len()).await).await
    }

    /// Pipelines commands, while `read` consumes all their replies. After a failure the connection is unusable.
    pub(super) async fn exchange<T>(
        &self,
        commands: &[Vec<impl AsRef<[u8]>>],
        read: impl AsyncFnOnce(&mut Replies<'_>) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let mut requests = Requests::default();
        commands.iter().for_each(|command| requests.push(command));
        self.send(&requests, read).await
    }

    /// Like [`exchange`](Self::exchange), for commands that are encoded already.
    pub(super) async fn send<T>(
        &self,
        requests: &Requests,
        read: impl AsyncFnOnce(&mut Replies<'_>) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let RedisSocket { reader, writer, is_out_of_step } = &mut *self.socket.lock().await;
        if std::mem::replace(is_out_of_step, true) {
            return Err(self.peer.ended(&io::ErrorKind::ConnectionAborted.into()));
        }
        let write = async {
            writer.write_all(&requests.0).await.map_err(|error| self.peer.ended(&error))?;
            writer.flush().await.map_err(|error| self.peer.ended(&error))
        };
        let mut replies = Replies::new(&self.peer, reader);
        let ((), result) = tokio::try_join!(write, Box::pin(read(&mut replies)))?;
        *is_out_of_step = false;
        self.peer.note_answer();
        Ok(result)
    }

    /// Sends one command. A Redis error is returned as a reply.
    pub(super) async fn reply_to(&self, command: &[&[u8]]) -> Result<Reply, Error> {
        self.ask_all(&[command.to_vec()]).await?.pop().ok_or_else(|| self.peer.bad_reply())
    }

    /// Sends one command, which must succeed.
    pub(super) async fn ask<A: FromReply>(&self, command: &[&[u8]]) -> Result<A, Error> {
        self.peer.expect(self.reply_to(command).await?)
    }

    /// The text of a reply. `None` if the command is unknown or not allowed.
    pub(super) async fn text_if_allowed(&self, command: &[&[u8]]) -> Result<Option<String>, Error> {
        let Reply::Bulk(text) = self.reply_to(command).await? else { return Ok(None) };
        Ok(Some(String::from_utf8_lossy(&text).into_owned()))
    }
}
