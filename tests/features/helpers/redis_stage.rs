//! A Redis front end for a story, and connections to it.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use dkvs::{Client, ClientConfig, ServerName, WallMs};
use dkvs_cluster::ServerConfig;
use dkvs_commands::tree::{PageLimits, StepLimits};
use dkvs_core::eviction::Eviction;
use dkvs_core::membership::view::Layout;
use dkvs_core::register::bundle::bundle_key;
use dkvs_core::register::{name_of, partition_of};
use dkvs_driver::register::PageMemory;
use dkvs_redis::testing::{ByteStream, Machine, serve};
use dkvs_redis::{Config, Inbox};
use futures::{StreamExt, stream};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, DuplexStream, duplex};
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::task::{AbortHandle, spawn_local};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::helpers::register_stage::wall_ms;
use crate::helpers::stage::{A_MOMENT, CALLER, CLIENT, LONG, Stage, address, index, name};

const REPLY_LEN_MAX: usize = 1 << 16;
const PAGE_CACHE_LEN: usize = 1 << 20;

thread_local! {
    static INBOXES: RefCell<BTreeMap<ServerName, Inbox>> = RefCell::default();
}

pub(crate) struct Redis {
    stream: DuplexStream,
    front_end: FrontEnd,
}

#[derive(Clone)]
struct FrontEnd {
    /// Takes the front end's ends of further connections.
    listener: UnboundedSender<DuplexStream>,
    stop: CancellationToken,
    task: AbortHandle,
}

#[derive(Default)]
struct StoryMachine {
    work_time: Duration,
    step_limits: StepLimits,
    page_memory: Option<PageMemory>,
    connections_max: Option<usize>,
    listens_on: Option<SocketAddr>,
}

impl Redis {
    pub(crate) async fn start(client: &Client) -> Self {
        Self::with_work_time(client, Duration::ZERO).await
    }

    /// Like [`Self::start`], with the database of quorum keys selected.
    pub(crate) async fn for_quorum_keys(client: &Client) -> Self {
        let mut redis = Self::start(client).await;
        assert_eq!(redis.ask("SELECT 100").await, "+OK");
        redis
    }

    /// Each script takes so long.
    pub(crate) async fn with_work_time(client: &Client, work_time: Duration) -> Self {
        Self::with_step_limits(client, work_time, StepLimits::default()).await
    }

    /// A long step takes `work_time` before each of its requests.
    pub(crate) async fn with_step_limits(
        client: &Client,
        work_time: Duration,
        step_limits: StepLimits,
    ) -> Self {
        Self::on(client, StoryMachine { work_time, step_limits, ..StoryMachine::default() }).await
    }

    pub(crate) async fn with_page_limits(client: &Client, limits: PageLimits) -> Self {
        let page_memory = Some(PageMemory::new(PAGE_CACHE_LEN, limits));
        Self::on(client, StoryMachine { page_memory, ..StoryMachine::default() }).await
    }

    /// Each page that it looks at shows as traffic.
    pub(crate) async fn without_page_cache(client: &Client) -> Self {
        let page_memory = Some(PageMemory::new(0, PageLimits::default()));
        Self::on(client, StoryMachine { page_memory, ..StoryMachine::default() }).await
    }

    pub(crate) async fn with_connections_max(client: &Client, work_time: Duration, max: usize) -> Self {
        Self::on(client, StoryMachine { work_time, connections_max: Some(max), ..StoryMachine::default() })
            .await
    }

    pub(crate) async fn with_reply_bytes_max(client: &Client, reply_bytes_max: usize) -> Self {
        let config = Config { reply_bytes_max, ..Config::default() };
        Self::with_config(client, StoryMachine::default(), config).await
    }

    /// The front end in the process of a server. Its client has the letter in lower case.
    pub(crate) async fn at(stage: &Stage, server: char, eviction: Eviction, limits: PageLimits) -> Self {
        let page_memory = Some(PageMemory::new(PAGE_CACHE_LEN, limits));
        let machine = StoryMachine { page_memory, ..StoryMachine::default() };
        Self::in_process(stage, server, machine, Config { eviction, ..Config::default() }).await
    }

    /// Like [`Self::with_work_time`], in the process of a server that has been [given an inbox](give_inbox).
    pub(crate) async fn with_inbox(stage: &Stage, server: char, work_time: Duration) -> Self {
        let inbox = INBOXES.with_borrow(|inboxes| inboxes[&name(server)].clone());
        let machine = StoryMachine { work_time, ..StoryMachine::default() };
        Self::in_process(stage, server, machine, Config { inbox, ..Config::default() }).await
    }

    /// Like [`Self::with_inbox`], with these settings.
    pub(crate) async fn with_inbox_and(stage: &Stage, server: char, config: Config) -> Self {
        let inbox = INBOXES.with_borrow(|inboxes| inboxes[&name(server)].clone());
        Self::in_process(stage, server, StoryMachine::default(), Config { inbox, ..config }).await
    }

    /// With `redis_cluster`, on all interfaces of a process with these servers. The first has the inbox.
    pub(crate) async fn for_cluster_clients(stage: &Stage, servers: &str) -> Self {
        let first = servers.chars().next().unwrap();
        let client = stage.client_at(first.to_ascii_lowercase(), ClientConfig::default());
        let links = servers.chars().map(|server| (name(server), stage.server(server).local()));
        client.driver().link_locally(links.collect()).await;
        let inbox = INBOXES.with_borrow(|inboxes| inboxes[&name(first)].clone());
        let config =
            link(stage, first, &client, Config { inbox, is_cluster: true, ..Config::default() }).await;
        let listens_on = Some(SocketAddr::from(([0; 4], 6_379)));
        Self::with_config(&client, StoryMachine { listens_on, ..StoryMachine::default() }, config).await
    }

    /// Like [`Self::at`], for a server with this `servers.txt`. It starts even if no server tells it a view.
    pub(crate) async fn with_list(stage: &Stage, server: char, list: Layout) -> Self {
        let client = stage.client_with_list(server.to_ascii_lowercase(), list, ClientConfig::default());
        let config = link(stage, server, &client, Config::default()).await;
        Self::serve(&client, StoryMachine::default(), config)
    }

    async fn in_process(stage: &Stage, server: char, machine: StoryMachine, config: Config) -> Self {
        let client = stage.client_at(server.to_ascii_lowercase(), ClientConfig::default());
        let config = link(stage, server, &client, config).await;
        Self::with_config(&client, machine, config).await
    }

    async fn on(client: &Client, machine: StoryMachine) -> Self {
        let config = Config { flush: Some(true), ..Config::default() };
        Self::with_config(client, machine, config).await
    }

    async fn with_config(client: &Client, machine: StoryMachine, config: Config) -> Self {
        client.refresh().await.unwrap();
        Self::serve(client, machine, config)
    }

    fn serve(client: &Client, machine: StoryMachine, mut config: Config) -> Self {
        let (listener, mut accepted) = unbounded_channel();
        let connections = stream::poll_fn(move |cx| accepted.poll_recv(cx))
            .map(|theirs| Ok((Box::new(theirs) as Box<dyn ByteStream>, address(CALLER))))
            .boxed();
        config.connections_max = machine.connections_max.unwrap_or(config.connections_max);
        let stop = CancellationToken::new();
        let local = machine.listens_on.unwrap_or(address(CLIENT));
        let serving = serve(Arc::new(machine), local, connections, client.clone(), config, stop.clone());
        Self::connect(FrontEnd { listener, stop, task: spawn_local(serving).abort_handle() })
    }

    fn connect(front_end: FrontEnd) -> Self {
        let (stream, theirs) = duplex(REPLY_LEN_MAX);
        front_end.listener.send(theirs).unwrap();
        Self { stream, front_end }
    }

    /// Another connection to the same front end.
    pub(crate) fn another(&self) -> Self {
        Self::connect(self.front_end.clone())
    }

    /// Stops the front end in order.
    pub(crate) async fn stop(self) {
        self.front_end.stop.cancel();
        while !self.front_end.task.is_finished() {
            sleep(A_MOMENT / 100).await;
        }
    }

    /// Ends the front end at once.
    pub(crate) fn kill(self) {
        self.front_end.task.abort();
    }

    /// What has come unasked, as [`Self::ask`] shows it, or `closed`.
    pub(crate) async fn heard(&mut self) -> String {
        let mut heard = Vec::new();
        match timeout(A_MOMENT, self.stream.read_to_end(&mut heard)).await {
            Ok(_) => "closed".into(),
            Err(_) => String::from_utf8_lossy(&heard).trim_end().replace("\r\n", " "),
        }
    }

    /// Sends commands, and waits for no reply.
    pub(crate) async fn send(&mut self, commands: &str) {
        self.stream.write_all(format!("{commands}\r\n").as_bytes()).await.unwrap();
    }

    /// Closes the sending side, and reads all that still comes.
    pub(crate) async fn last_replies(mut self) -> String {
        self.stream.shutdown().await.unwrap();
        let mut replies = String::new();
        self.stream.read_to_string(&mut replies).await.unwrap();
        replies.trim_end().replace("\r\n", " ")
    }

    /// The lines of a short reply, joined by spaces.
    pub(crate) async fn ask(&mut self, command: &str) -> String {
        self.send(command).await;
        let mut reply = Vec::with_capacity(REPLY_LEN_MAX);
        self.stream.read_buf(&mut reply).await.unwrap();
        String::from_utf8_lossy(&reply).trim_end().replace("\r\n", " ")
    }

    /// Sends commands as one pipeline. Each reply must have one line.
    pub(crate) async fn ask_each(&mut self, commands: &[String]) -> Vec<String> {
        self.stream.write_all((commands.join("\r\n") + "\r\n").as_bytes()).await.unwrap();
        let mut lines = BufReader::new(&mut self.stream).lines();
        let mut replies = Vec::new();
        for _ in commands {
            replies.push(lines.next_line().await.unwrap().unwrap());
        }
        replies
    }

    /// Sends the commands between the `; ` as one pipeline, and joins their [replies](Self::reply).
    pub(crate) async fn run(&mut self, commands: &str) -> String {
        let commands = Vec::from_iter(commands.split("; "));
        // A closed connection shows in the replies.
        let _ = self.stream.write_all((commands.join("\r\n") + "\r\n").as_bytes()).await;
        let mut replies = Vec::new();
        for _ in commands {
            replies.push(self.reply().await);
        }
        replies.join(" ")
    }

    /// Exactly one reply of any length, as [`Self::ask`] shows it, or `closed`.
    pub(crate) async fn reply(&mut self) -> String {
        let read = timeout(LONG, self.read_reply()).await.expect("a reply is overdue");
        read.unwrap_or_else(|_| "closed".into())
    }

    async fn read_reply(&mut self) -> io::Result<String> {
        let mut lines = Vec::new();
        let mut values_left = 1;
        while values_left > 0 {
            let line = self.read_line().await?;
            let kind = line.as_bytes()[0];
            let count = line[1..].parse::<usize>().ok();
            lines.push(line);
            values_left -= 1;
            match (kind, count) {
                (b'*' | b'~' | b'>', Some(count)) => values_left += count,
                (b'%', Some(count)) => values_left += 2 * count,
                (b'$' | b'=', Some(len)) => {
                    let mut bulk = vec![0; len + 2];
                    self.stream.read_exact(&mut bulk).await?;
                    lines.push(String::from_utf8_lossy(&bulk[..len]).into());
                }
                _ => {}
            }
        }
        Ok(lines.join(" "))
    }

    /// Reads without a buffer, which would swallow the next reply.
    async fn read_line(&mut self) -> io::Result<String> {
        let mut line = Vec::new();
        while !line.ends_with(b"\r\n") {
            line.push(self.stream.read_u8().await?);
        }
        Ok(String::from_utf8_lossy(&line).trim_end().into())
    }
}

/// Ties the client and the settings of a front end to the server in whose process it runs.
async fn link(stage: &Stage, server: char, client: &Client, config: Config) -> Config {
    client.driver().set_wall_clock(Arc::new(wall_ms));
    client.driver().link_locally(vec![(name(server), stage.server(server).local())]).await;
    config.inbox.watch(vec![stage.server(server).metrics()]);
    config
}

/// Lets a server pass the requests of other front ends to its own, once it has one.
pub(crate) fn give_inbox(config: &mut ServerConfig) {
    let inbox = Inbox::default();
    let server = config.ring.servers()[config.me].name.clone();
    INBOXES.with_borrow_mut(|inboxes| inboxes.insert(server, inbox.clone()));
    config.front_end = Some(Arc::new(move |ask| inbox.ask(ask)));
}

/// Their letters, with the proposer first.
pub(crate) fn bundle_owners(client: &Client, db: u8) -> String {
    let ring = client.ring();
    let group = ring.group(partition_of(&name_of(db, &bundle_key(db))));
    let letter = |owner: &_| ('A'..).find(|server| index(&ring, *server) == *owner).unwrap();
    group.owners.iter().map(letter).collect()
}

impl Machine for StoryMachine {
    fn wall_ms(&self) -> WallMs {
        wall_ms()
    }

    fn random(&self) -> u64 {
        0
    }

    fn work_time(&self) -> Duration {
        self.work_time
    }

    fn step_limits(&self) -> StepLimits {
        self.step_limits
    }

    fn page_memory(&self) -> Option<PageMemory> {
        self.page_memory.clone()
    }
}
