//! What the stories about registers share: clocks that run, and messages that a proposer could have sent.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dkvs::{Client, ClientConfig, Register};
use dkvs_cluster::ServerConfig;
use dkvs_commands::Command;
use dkvs_core::membership::view::{DiskId, Layout};
use dkvs_core::register::state::{Condition, Stamp, State};
use dkvs_core::register::{Ballot, Round, Value, name_of};
use dkvs_core::ring::Ring;
use dkvs_core::ring::servers::ServerName;
use dkvs_proto::message::client::{ClientAnswer, ClientRequest};
use dkvs_proto::message::register::{
    Action, Order, Outcome, Phase, Propose, RegisterAsk, Vote, VoteCount, Voted,
};
use dkvs_proto::message::replica::{Ask, ReplicaAnswer};
use dkvs_proto::message::{Answer, Request};
use dkvs_proto::register::Accepted;
use dkvs_redis::Config;
use dkvs_replica::registers::storage_key_of;
use dkvs_storage::{Contents, Durability, Keyspace};
use tokio::time::{Instant, sleep};

use crate::helpers::redis_stage::{Redis, give_inbox};
use crate::helpers::stage::{LONG, Stage, index, layout, name, play_with};

thread_local! {
    static START: Cell<Option<Instant>> = const { Cell::new(None) };
    static CLOCK_ERRORS_MS: RefCell<BTreeMap<ServerName, i64>> = RefCell::default();
    /// Whether servers that start from now on cannot prove that their disks have stayed in place.
    pub(crate) static ARE_COPIES: Cell<bool> = const { Cell::new(false) };
    /// The cache size of servers that start from now on.
    pub(crate) static CACHE_BYTES: Cell<usize> = const { Cell::new(1 << 20) };
}

pub(crate) fn wall_ms() -> u64 {
    let start = START.get().unwrap_or_else(Instant::now);
    START.set(Some(start));
    1_000_000_000 + u64::try_from(start.elapsed().as_millis()).unwrap()
}

/// Sets how far a server's clock is ahead.
pub(crate) fn set_clock_error(server: char, error_ms: i64) {
    CLOCK_ERRORS_MS.with_borrow_mut(|errors| errors.insert(name(server), error_ms));
}

fn wall_ms_of(server: &ServerName) -> u64 {
    wall_ms()
        .saturating_add_signed(CLOCK_ERRORS_MS.with_borrow(|errors| errors.get(server).copied().unwrap_or(0)))
}

/// Plays a story in which only votes are synced.
pub(crate) fn play(first: Layout, story: impl AsyncFnOnce(&Stage, Client)) {
    CLOCK_ERRORS_MS.take();
    play_with(first, configure, async |stage| story(stage, stage.register_client()).await);
}

/// Like [`play`], with servers through which front ends reach each other.
pub(crate) fn play_with_inboxes(first: Layout, story: impl AsyncFnOnce(&Stage, Client)) {
    let settings = |config: &mut ServerConfig| {
        configure(config);
        give_inbox(config);
    };
    CLOCK_ERRORS_MS.take();
    play_with(first, settings, async |stage| {
        sleep(LONG).await;
        story(stage, stage.register_client()).await;
    });
}

/// Plays a story twice, with connections to database 16 at two front ends. Each of them is its writer once.
pub(crate) fn play_with_each_writer(story: impl AsyncFn(&Stage, Redis, Redis)) {
    for is_first_writer in [true, false] {
        play_with_inboxes(layout(3, "ABC"), async |stage, _| {
            let config = || Config { flush: Some(true), ..Config::default() };
            let mut first = Redis::with_inbox_and(stage, 'A', config()).await;
            let mut second = Redis::with_inbox_and(stage, 'B', config()).await;
            for redis in [&mut first, &mut second] {
                assert_eq!(redis.ask("SELECT 16").await, "+OK");
            }
            let writer = if is_first_writer { &mut first } else { &mut second };
            assert_eq!([writer.ask("SET claim 1").await, writer.ask("DEL claim").await], ["+OK", ":1"]);
            story(stage, first, second).await;
        });
    }
}

fn configure(config: &mut ServerConfig) {
    let server = config.ring.servers()[config.me].name.clone();
    config.wall_clock = Arc::new(move || wall_ms_of(&server));
    config.durability = Durability::Memory;
    (config.is_original, config.table_bytes_max) = (!ARE_COPIES.get(), CACHE_BYTES.get());
}

pub(crate) fn round(number: u64) -> Round {
    Round { number, random: 0 }
}

pub(crate) fn prepare(number: u64) -> Phase {
    Phase::Prepare { round: round(number), known: None }
}

pub(crate) fn accept(number: u64, value: &'static str) -> Phase {
    let version = 1_000 * wall_ms();
    let state = State { value: Some(Value::string(value)), version, time: version, ..State::default() };
    Phase::Accept {
        state: Accepted::new(Ballot { round: round(number), step: 1 }, &state).bytes().clone(),
        purpose: None,
        delta: None,
    }
}

/// The value, "-" for none, or "?" without an answer.
pub(crate) async fn value(register: &Register) -> String {
    match register.get().await {
        Ok(Some(found)) => String::from_utf8_lossy(&found.value).into(),
        Ok(None) => "-".into(),
        Err(_) => "?".into(),
    }
}

impl Stage {
    /// A client whose clock agrees with those of the servers. It replaces any earlier client.
    pub(crate) fn register_client(&self) -> Client {
        let client =
            self.client_with(ClientConfig { timeout: Duration::from_secs(2), ..ClientConfig::default() });
        client.driver().set_wall_clock(Arc::new(wall_ms));
        client
    }

    /// The state of a register of database 1 on a server's disk.
    pub(crate) fn held(&self, at: char, key: &Bytes) -> Option<Accepted> {
        let stored = self.disk(at).get(Keyspace::Registers, &storage_key_of(&name_of(1, key))).unwrap();
        stored.map(|bytes| Accepted::read(bytes).unwrap())
    }

    /// Those of these servers that have a state of the register.
    pub(crate) fn acceptors(&self, servers: &str, key: &Bytes) -> String {
        servers.chars().filter(|&server| self.held(server, key).is_some()).collect()
    }

    /// Sends a proposer one copy of an increment.
    pub(crate) async fn add(&self, at: char, key: &Bytes, condition: Condition, stamp: Stamp) {
        let command = Command::Add { by: 1, ttl_ms: None }.encode();
        self.propose(at, key, vec![Action::Change { command, condition, stamp }]).await;
    }

    /// Sends a proposer one message, whose commands share a proposal.
    pub(crate) async fn propose(&self, at: char, key: &Bytes, actions: Vec<Action>) -> Answer {
        let ring = self.ring(at).await;
        let orders = actions.into_iter().map(|action| Order { name: name_of(1, key), action }).collect();
        let propose = Propose {
            ring: ring.id(),
            owner: index(&ring, at),
            passed_over: Vec::new(),
            timeout_ms: 2_000,
            orders,
        };
        self.call(at, Request::Client(ClientRequest::Propose(propose))).await.unwrap()
    }

    /// Has a server write a register again, whichever owners come before it. Returns whether it has.
    pub(crate) async fn rewrite(&self, at: char, key: &Bytes) -> bool {
        let ring = self.ring(at).await;
        let propose = Propose {
            ring: ring.id(),
            owner: index(&ring, at),
            passed_over: ring.servers().indices().collect(),
            timeout_ms: 2_000,
            orders: vec![Order { name: name_of(1, key), action: Action::Settle }],
        };
        match self.call(at, Request::Client(ClientRequest::Propose(propose))).await {
            Some(Answer::Client(ClientAnswer::Proposed(outcomes))) => {
                matches!(outcomes[..], [Outcome::Settled(_)])
            }
            _ => false,
        }
    }

    pub(crate) async fn vote(&self, at: char, key: &Bytes, phase: Phase) -> Voted {
        self.vote_in(&self.ring(at).await, at, key, phase).await
    }

    pub(crate) async fn vote_in(&self, ring: &Ring, at: char, key: &Bytes, phase: Phase) -> Voted {
        let (count, votes) =
            (VoteCount { disk: DiskId::from_bits(0), count: 0 }, vec![Vote { name: name_of(1, key), phase }]);
        match self.ask(at, ring, Ask::Register(RegisterAsk::Votes { count, votes })).await {
            Some(ReplicaAnswer::Voted { mut votes, .. }) => votes.remove(0),
            Some(ReplicaAnswer::Refused(refusal)) => Voted::Refused(refusal),
            other => panic!("{other:?}"),
        }
    }
}
