//! A Redis front end for a test cluster, and a client that sends any bytes.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use dkvs::{Client, ClientConfig, ServerIndex};
use dkvs_auth::Keys;
use dkvs_core::numbering::QUORUM_KEYS;
use dkvs_redis::{Config, Inbox};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::keys::secrets;
use crate::{Cluster, PATIENCE, SILENCE_MAX, WALL_MS};

/// A Redis front end. It closes when dropped.
pub struct RedisFrontEnd {
    address: SocketAddr,
    inbox: Inbox,
    needs_credential: bool,
    /// The offset of all clocks from their original time.
    skew_ms: AtomicI64,
    _stop: DropGuard,
}

impl RedisFrontEnd {
    /// Starts a front end for a cluster, with the long timeouts of tests.
    pub async fn open(cluster: &Cluster) -> Self {
        let client = ClientConfig { timeout: PATIENCE, silence_max: SILENCE_MAX, ..ClientConfig::default() };
        Self::open_with(cluster, client, Config { flush: Some(true), ..Config::default() }).await
    }

    /// Starts a front end with these settings. The cluster's clocks are set to now, because Redis
    /// libraries have the machine's clock. They stand still from then on.
    ///
    /// # Panics
    /// When there is no free port.
    pub async fn open_with(cluster: &Cluster, client: ClientConfig, config: Config) -> Self {
        Self::start(cluster, cluster.client_with(client).await, config).await
    }

    /// Starts a front end that accepts all [credentials](crate::keys) but those of `eve`.
    pub async fn with_credentials(cluster: &Cluster) -> Self {
        let client = ClientConfig { timeout: PATIENCE, ..ClientConfig::default() };
        let credentials = Keys::server(secrets(), ["eve".into()].into());
        Self::open_with(cluster, client, Config { credentials, flush: Some(true), ..Config::default() }).await
    }

    /// Starts the front end of one server, which the front ends of the others reach for pub/sub.
    pub async fn of(cluster: &Cluster, server: ServerIndex, timeout: Duration) -> Self {
        let client = ClientConfig { timeout, silence_max: SILENCE_MAX, ..ClientConfig::default() };
        let client = cluster.client_with(client).await;
        let config = Config { flush: Some(true), ..Config::default() };
        let inbox = config.inbox.clone();
        client.driver().link_locally(vec![cluster.attach(server, Arc::new(move |ask| inbox.ask(ask)))]).await;
        let front_end = Self::start(cluster, client, config).await;
        front_end.connect_as_user().await.ask("PING").await;
        front_end
    }

    async fn start(cluster: &Cluster, client: Client, config: Config) -> Self {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("it is later than 1970").as_millis();
        let skew = i64::try_from(now).expect("a time") - WALL_MS;
        cluster.skew_all_clocks(skew);
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let (address, stop) = (listener.local_addr().expect("it is bound"), CancellationToken::new());
        let inbox = config.inbox.clone();
        let needs_credential = !config.credentials.is_open();
        tokio::spawn(dkvs_redis::serve(listener, client, config, stop.clone()));
        Self { address, inbox, needs_credential, skew_ms: skew.into(), _stop: stop.drop_guard() }
    }

    /// Lets time pass at the servers and at all front ends, whose own clocks expire the keys of bundles.
    pub fn advance_clocks(&self, cluster: &Cluster, ms: i64) {
        cluster.advance_clocks(ms);
        cluster.skew_all_clocks(self.skew_ms.fetch_add(ms, Ordering::Relaxed) + ms);
    }

    /// The address for clients.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Where its server tells it things.
    #[must_use]
    pub fn inbox(&self) -> &Inbox {
        &self.inbox
    }

    /// Connects a client to a database.
    ///
    /// # Panics
    /// When there is no such database.
    pub async fn select(&self, db: u8) -> RawClient {
        RawClient::select(self.address, db).await
    }

    /// Connects a client to the quorum keys. If the front end asks for a credential, the client stays in database 0.
    pub async fn connect(&self) -> RawClient {
        if self.needs_credential { self.connect_as_user().await } else { self.select(QUORUM_KEYS).await }
    }

    /// Connects a client that has sent nothing yet, and so is in database 0.
    pub async fn connect_as_user(&self) -> RawClient {
        RawClient::connect(self.address).await
    }
}

/// One command may move hundreds of megabytes, in a debug build on a busy machine.
const REPLY_TIME_MAX: Duration = PATIENCE.saturating_mul(4);

/// A client that sends any bytes, and reads replies as lines.
pub struct RawClient(BufReader<TcpStream>);

impl RawClient {
    /// Connects to a server, and sends nothing.
    ///
    /// # Panics
    /// When the server does not listen.
    pub async fn connect(address: SocketAddr) -> Self {
        Self(BufReader::new(TcpStream::connect(address).await.expect("the front end listens")))
    }

    /// Connects to a database of a server that asks for no credential.
    ///
    /// # Panics
    /// When the server does not listen, or has no such database.
    pub async fn select(address: SocketAddr, db: u8) -> Self {
        let mut client = Self::connect(address).await;
        assert_eq!(client.ask(&format!("SELECT {db}")).await, "OK");
        client
    }

    /// Sends bytes.
    ///
    /// # Panics
    /// When the connection is closed.
    pub async fn send(&mut self, bytes: impl AsRef<[u8]>) {
        self.try_send(bytes).await.expect("the connection is open");
    }

    /// Sends bytes on a connection that may be closed.
    ///
    /// # Errors
    /// When it is.
    pub async fn try_send(&mut self, bytes: impl AsRef<[u8]>) -> std::io::Result<()> {
        self.0.write_all(bytes.as_ref()).await
    }

    /// Reads a line, without its end. `None` if the connection is closed.
    ///
    /// # Panics
    /// When nothing comes in time.
    pub async fn line(&mut self) -> Option<String> {
        let mut line = Vec::new();
        let read =
            timeout(REPLY_TIME_MAX, self.0.read_until(b'\n', &mut line)).await.expect("a line in time");
        let text = String::from_utf8_lossy(&line);
        read.ok().filter(|len| *len > 0).map(|_| text.trim_end_matches(['\r', '\n']).to_owned())
    }

    /// Reads a reply, in one line: `[a, nil, 1]` for a list.
    ///
    /// # Panics
    /// When the connection ends within the reply.
    pub async fn reply(&mut self) -> String {
        let head = self.line().await.expect("a reply");
        let (kind, rest) = head.split_at(1);
        match (kind, rest.parse::<usize>()) {
            ("$" | "*" | "_", Err(_)) => "nil".into(),
            ("$", Ok(len)) => {
                let mut value = vec![0; len + 2];
                self.0.read_exact(&mut value).await.expect("a value");
                String::from_utf8_lossy(&value[..len]).into_owned()
            }
            ("*" | ">", Ok(len)) => {
                let mut replies = Vec::new();
                for _ in 0..len {
                    replies.push(Box::pin(self.reply()).await);
                }
                format!("[{}]", replies.join(", "))
            }
            _ => rest.to_owned(),
        }
    }

    /// Reads a reply, and returns its bytes. There are none if the connection is closed.
    ///
    /// # Panics
    /// When the connection ends within the reply, or nothing comes in time.
    pub async fn reply_bytes(&mut self) -> Vec<u8> {
        let (mut reply, mut parts) = (Vec::new(), 1);
        while parts > 0 {
            let start = reply.len();
            // An error is the end of the connection too.
            let _ =
                timeout(REPLY_TIME_MAX, self.0.read_until(b'\n', &mut reply)).await.expect("a reply in time");
            let Some((kind, rest)) = reply[start..].split_first() else { break };
            let number =
                std::str::from_utf8(rest).ok().and_then(|text| text.trim_end().parse::<usize>().ok());
            parts -= 1;
            match (kind, number) {
                (b'$' | b'=', Some(len)) => {
                    let body = reply.len();
                    reply.resize(body + len + 2, 0);
                    self.0.read_exact(&mut reply[body..]).await.expect("a value");
                }
                (b'*' | b'~' | b'>', Some(len)) => parts += len,
                (b'%', Some(len)) => parts += 2 * len,
                _ => {}
            }
        }
        reply
    }

    /// Sends commands between semicolons as one pipeline, and returns the last reply.
    pub async fn last(&mut self, commands: &str) -> String {
        self.send(commands.replace("; ", "\r\n") + "\r\n").await;
        let mut reply = String::new();
        for _ in commands.split("; ") {
            reply = self.reply().await;
        }
        reply
    }

    /// Checks rows of commands and their [last](Self::last) reply. A reply that ends in `…` is a prefix.
    ///
    /// # Panics
    /// At the first wrong reply.
    pub async fn check(&mut self, table: &[(&str, &str)]) {
        for (commands, expected) in table {
            let reply = self.last(commands).await;
            let is_right =
                expected.strip_suffix('…').map_or(reply == *expected, |start| reply.starts_with(start));
            assert!(is_right, "{commands:.200} gave {reply:.300}");
        }
    }

    /// Sends a typed command, and reads its reply.
    pub async fn ask(&mut self, command: &str) -> String {
        self.send(format!("{command}\r\n")).await;
        self.reply().await
    }
}
