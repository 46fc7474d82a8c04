//! The direct read of registers: a quorum of the owners must hold the same ballot.
//!
//! ```text
//!   client ──> A   runs the command: reply and ballot ──┐
//!          ──> B   ballot ──────────────────────────────┴── equal: done
//!                                                           otherwise the proposer reads
//! ```
//! A state that a quorum holds under one ballot is decided, and any later decision would show at one of these owners,
//! because quorums overlap. Reads that begin at the same time share messages, and those of one register share their
//! result.

use std::sync::LazyLock;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use dkvs_commands::{Command, Reply};
use dkvs_core::register::partition_of;
use dkvs_core::register::proposer::Tally;
use dkvs_core::ring::groups::Group;
use dkvs_core::ring::position::Partition;
use dkvs_core::ring::servers::ServerIndex;
use dkvs_net::CallError;
use dkvs_proto::message::Answer;
use dkvs_proto::message::client::{ClientAnswer, ClientRequest};
use dkvs_proto::message::register::{Action, Held, ReadRegisters};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::propose::likely_proposer;
use super::shared::{Direct, ProposerHint, WaitingRead};
use super::{Decided, RegisterDriver};
use crate::driver::Driver;
use crate::error::{Error, QuorumKind};
use crate::read::cache::entry::{CACHED_LEN_MAX, CacheKey, Cached, Fill};
use crate::read::coalesce::Batch;
use crate::read::direct::{Copies, DirectRead, KeyAnswer, Question, ReadAction, Rules};
use crate::read::order::Owners;
use crate::routing::snapshot::Snapshot;

static FETCH_STORED: LazyLock<Bytes> = LazyLock::new(|| Command::FetchStored.encode());
static FETCH_CLOCKED: LazyLock<Bytes> = LazyLock::new(|| Command::FetchClocked.encode());

/// A read with this command fills the cache.
pub(crate) static FETCH_STATE: LazyLock<Bytes> =
    LazyLock::new(|| Command::FetchState(CACHED_LEN_MAX).encode());

struct RegisterRules<'a> {
    driver: &'a Driver,
    fills_cache: bool,
    snapshot: &'a Snapshot,
    command: &'a Bytes,
    /// All servers, the best one first. All registers use this same order, so that a batch needs few messages.
    servers: Vec<ServerIndex>,
    /// The owners that all registers of the batch share. Set only if every server is an owner.
    common_group: Option<&'a Group>,
}

/// One register's progress towards its quorum.
struct RegisterRead<'a> {
    group: &'a Group,
    /// How many answers are still needed. A hedge does not raise this.
    unanswered: usize,
    /// The owner for a hedge.
    spare: Option<ServerIndex>,
    tally: Tally,
    /// The answer of the owner that has run the command.
    held: Option<(Held, ProposerHint)>,
    /// Set if the result is to be stored in the read cache.
    fill: Option<Box<Fill>>,
    /// The owners that were asked first. They are a quorum.
    asked: Owners,
}

impl RegisterDriver {
    /// Runs a command that changes nothing.
    pub fn read(&self, command: &Command) -> impl Future<Output = Result<Decided, Error>> {
        self.read_since(Instant::now(), command.encode())
    }

    /// Runs an encoded read-only command. The timeout runs from `began`.
    pub(crate) async fn read_since(&self, began: Instant, command: Bytes) -> Result<Decided, Error> {
        let driver = &self.driver;
        self.check()?;
        let mut permit = driver.window(QuorumKind::Read).enter(began, self.timeout).await?;
        let start = permit.start;
        let deadline = permit.start + self.timeout;
        let snapshot = driver.with_registers(driver.allow_for_start(deadline)).await;
        let snapshot = snapshot.inspect_err(|error| permit.failed(error))?;
        let mut direct = Err(None);
        if permit.is_only() {
            let names = std::slice::from_ref(&self.name);
            Box::pin(driver.read_directly(&snapshot, &command, names, deadline, |_, one| direct = one)).await;
        } else {
            let (tell, heard) = oneshot::channel();
            if driver.registers().reads.add(&self.name, (command.clone(), self.timeout), (deadline, tell)) {
                let take = |driver: &Driver| driver.registers().reads.take();
                driver.send_soon(QuorumKind::Read, take, Driver::send_reads);
            }
            direct = heard.await.unwrap_or(Err(None));
        }
        match direct {
            Ok((Held { version, reply, .. }, source)) => Ok(Decided { version, reply, source }),
            Err(hint) => {
                let executed = Box::pin(self.submit(Action::Read(command), start, false, hint)).await;
                executed.inspect_err(|error| permit.failed(error))?.decided()
            }
        }
    }
}

impl Driver {
    async fn send_reads(self, batch: Batch<(Bytes, Duration), WaitingRead>) {
        let Batch { options: (command, _), keys, mut waiters, .. } = batch;
        let Some(deadline) = waiters.iter().flatten().map(|(deadline, _)| *deadline).min() else { return };
        let done = |index: usize, direct: Direct| {
            // A caller may have stopped waiting.
            waiters[index].drain(..).for_each(|(_, waiter)| drop(waiter.send(direct.clone())));
        };
        self.read_directly(&self.snapshot(), &command, &keys, deadline, done).await;
    }

    /// Reads registers, as [`DirectRead::run`] does.
    async fn read_directly(
        &self,
        snapshot: &Snapshot,
        command: &Bytes,
        names: &[Bytes],
        deadline: Instant,
        done: impl FnMut(usize, Direct),
    ) {
        let local = self.local_servers(snapshot);
        let mut servers = Vec::from_iter(snapshot.ring.servers().indices());
        let next_offset = || self.inner.reads.fetch_add(1, Ordering::Relaxed);
        let offset = self.steady_offset(snapshot, &local).unwrap_or_else(next_offset) % servers.len();
        servers.rotate_left(offset);
        servers.sort_by_key(|server| !local.contains(server));
        snapshot.nearest_first(&mut servers);
        snapshot.slow_last(&mut servers, &self.overdue(snapshot, QuorumKind::Read));
        let read = DirectRead {
            snapshot,
            keys: names,
            local: &local,
            copy_len: &self.registers().reply_len,
            command_len: command.len(),
            deadline,
            is_short_only: false,
        };
        // A `Group` is a register's list of owners. If every server is an owner, these lists differ only in their
        // order, which decides the proposer. Most reads need no proposer, so one list can serve the whole batch.
        let may_share = names.len() > 1 && !snapshot.ring.is_changing() && !tells_time(command);
        let common_group = if may_share { Some(snapshot.ring.group(Partition::new(0))) } else { None };
        let common_group = common_group.filter(|group| group.owners.len() == servers.len());
        let fills_cache = *command == *FETCH_STATE;
        let rules = RegisterRules { driver: self, fills_cache, snapshot, command, servers, common_group };
        read.run(self, rules, done).await;
    }
}

impl<'a> Rules for RegisterRules<'a> {
    type Progress = RegisterRead<'a>;
    type Copy = Held;
    type Failure = Option<ProposerHint>;
    type Outcome = Direct;

    const KEYS_MAX: usize = 32;

    fn copy_len(held: &Held) -> usize {
        held.len_max()
    }

    fn begin(&self, name: &Bytes, mut ask: impl FnMut(Question)) -> Result<RegisterRead<'a>, Direct> {
        let group = self.common_group.unwrap_or_else(|| self.snapshot.ring.group(partition_of(name)));
        // A read that returns the time goes to the proposer first: an expiry is exact only if it is based on the
        // proposer's own clock.
        let proposer =
            if tells_time(self.command) { likely_proposer(self.snapshot, group, &[]) } else { None };
        let others =
            self.servers.iter().filter(|&&server| group.owners.contains(&server) && Some(server) != proposer);
        let mut owners = proposer.iter().chain(others);
        let mut asked = Owners::new();
        for &owner in &mut owners {
            ask(Question { owner, with_values: asked.is_empty(), has_failover: true });
            asked.push(owner);
            if group.is_quorum(|owner| asked.contains(&owner)) {
                break;
            }
        }
        let spare = owners.next().copied();
        let fill = if self.fills_cache { self.begin_fill(name) } else { None };
        Ok(RegisterRead {
            group,
            unanswered: asked.len(),
            spare,
            tally: Tally::default(),
            held: None,
            fill,
            asked,
        })
    }

    fn hedge(
        &self,
        reading: &mut RegisterRead<'a>,
        late: Question,
        is_allowed: impl FnOnce() -> bool,
    ) -> Option<Question> {
        let needs_proposer = late.with_values && tells_time(self.command);
        let owner = reading.spare.take_if(|_| !needs_proposer && is_allowed())?;
        // The result of a hedged read is not cached, because the entry would name an owner that has not answered.
        reading.fill = None;
        Some(Question { owner, ..late })
    }

    fn request(
        &self,
        Question { owner, with_values, .. }: Question,
        names: impl Iterator<Item = Bytes>,
    ) -> ClientRequest {
        let command = if with_values { self.command.clone() } else { Bytes::new() };
        ClientRequest::ReadRegisters(ReadRegisters {
            ring: self.snapshot.ring.id(),
            owner,
            command,
            names: names.collect(),
        })
    }

    fn copies(
        &self,
        owner: ServerIndex,
        answer: Result<Answer, CallError>,
    ) -> Result<Copies<Held>, Option<ProposerHint>> {
        match answer {
            Ok(Answer::Client(ClientAnswer::Held(held))) => Ok(held.into()),
            Ok(_) => {
                // The owner has refused, perhaps because it has another view. The proposer runs the read instead.
                self.snapshot.note_behind(owner);
                Err(None)
            }
            Err(CallError::Overloaded { is_busy: true, .. } | CallError::Full) => Err(None),
            Err(_) => {
                self.snapshot.suspect(owner);
                Err(Some(ProposerHint::Avoid(self.snapshot.ring.id(), owner)))
            }
        }
    }

    fn count(
        &mut self,
        reading: &mut RegisterRead<'a>,
        question: Question,
        key_answer: KeyAnswer<'_, Self>,
    ) -> ReadAction<Direct> {
        let held = match key_answer {
            KeyAnswer::Copy(held) => held,
            KeyAnswer::Nothing => return ReadAction::Done(Err(None)),
            KeyAnswer::CutOff => return ReadAction::AskAlone(question),
            KeyAnswer::Failed(hint) => return ReadAction::Done(Err(*hint)),
        };
        reading.tally.add(question.owner, held.ballot);
        if question.with_values {
            reading.held = Some((held, ProposerHint::Proposer(self.snapshot.ring.id(), question.owner)));
        }
        reading.unanswered = reading.unanswered.saturating_sub(1);
        if reading.unanswered > 0 || reading.held.is_none() {
            return ReadAction::Wait;
        }
        let is_decided =
            |(held, _): &(Held, ProposerHint)| reading.tally.has_decided(reading.group, held.ballot);
        let decided = reading.held.take().filter(is_decided);
        if let (Some((held, _)), Some(fill)) = (&decided, reading.fill.take()) {
            self.end_fill(*fill, &reading.asked, held);
        }
        ReadAction::Done(decided.ok_or(None))
    }
}

impl RegisterRules<'_> {
    fn begin_fill(&self, name: &[u8]) -> Option<Box<Fill>> {
        self.driver
            .with_cache(|cache| cache.begin_fill(self.snapshot, CacheKey::Register(name)))?
            .map(Box::new)
    }

    fn end_fill(&self, fill: Fill, owners: &[ServerIndex], held: &Held) {
        let cached = match Reply::decode(&held.reply) {
            Some(Reply::Whole(value)) => Some(Cached::of_register(held.version, value)),
            Some(_) | None => None,
        };
        self.driver.end_fill(self.snapshot, fill, owners, cached);
    }
}

/// Whether a transaction takes its time from this read.
fn tells_time(command: &Bytes) -> bool {
    *command == *FETCH_STORED || *command == *FETCH_CLOCKED
}
