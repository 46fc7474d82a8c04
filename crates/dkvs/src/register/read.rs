//! The direct read: the client asks a quorum of the owners itself.
//!
//! ```text
//!   client ──> A   runs the command: reply and ballot ──┐
//!          ──> B   ballot ──────────────────────────────┴── equal: done
//!                                                           otherwise the proposer reads
//! ```
//! A state that a quorum holds under one ballot is decided, and any later decision would show at one of them. Reads
//! that begin at the same time share messages, and those of one register share their result.

use std::sync::LazyLock;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use dkvs_commands::Command;
use dkvs_core::register::partition_of;
use dkvs_core::register::proposer::Tally;
use dkvs_core::ring::RingId;
use dkvs_core::ring::groups::Group;
use dkvs_core::ring::servers::ServerIndex;
use dkvs_net::{CallError, CallOptions, Socket, others_first};
use dkvs_proto::limits::COPIES_LEN_MAX;
use dkvs_proto::message::client::{ClientAnswer, ClientRequest};
use dkvs_proto::message::register::{Action, Held, ReadRegisters};
use dkvs_proto::message::{Answer, Request};
use futures::stream::{self, FuturesUnordered, StreamExt};
use smallvec::SmallVec;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::shared::{Direct, Hint};
use super::{Decided, Register};
use crate::client::{Client, SILENCE_SHARE};
use crate::error::{Error, QuorumKind};
use crate::read::coalesce::Batch;
use crate::snapshot::Snapshot;

/// Limits for a message, so that it fits a datagram, as do the ballots in its answer.
const NAMES_MAX: usize = 32;
const NAMES_LEN_MAX: usize = 900;

static FETCH_TIMED: LazyLock<Bytes> = LazyLock::new(|| Command::FetchTimed.encode());

/// One register's progress towards its quorum.
struct Reading<'a> {
    group: &'a Group,
    unanswered: usize,
    tally: Tally,
    /// The answer of the owner that has run the command.
    held: Option<(Held, Hint)>,
}

/// The registers that one owner is asked for.
struct Question {
    owner: ServerIndex,
    runs_command: bool,
    indices: SmallVec<[usize; 4]>,
    len: usize,
}

impl<S: Socket> Register<S> {
    /// Runs a command that changes nothing.
    pub(super) async fn read(&self, command: &Command) -> Result<Decided, Error> {
        let (client, start) = (&self.client, Instant::now());
        let (command, deadline) = (command.encode(), start + self.timeout);
        self.check()?;
        let permit = client.window(QuorumKind::Read).enter(start, self.timeout).await?;
        let snapshot = client.with_registers(deadline).await?;
        let mut direct = Err(None);
        if permit.is_only() {
            let names = std::slice::from_ref(&self.name);
            Box::pin(client.read_directly(&snapshot, &command, names, deadline, |_, one| direct = one)).await;
        } else {
            let (tell, heard) = oneshot::channel();
            if client.registers().reads.add(&self.name, (command.clone(), self.timeout), (deadline, tell)) {
                // A task of its own, so that no read waits for another one to be polled.
                client.window(QuorumKind::Read).runtime.spawn(client.clone().send_reads());
            }
            direct = heard.await.unwrap_or(Err(None));
        }
        match direct {
            Ok((Held { version, reply, .. }, source)) => Ok(Decided { version, reply, source }),
            Err(hint) => Box::pin(self.order(Action::Read(command), start, false, hint)).await?.decided(),
        }
    }
}

impl<S: Socket> Client<S> {
    async fn send_reads(self) {
        others_first().await;
        let (client, snapshot) = (&self, &self.snapshot());
        let send = |batch: Batch<(Bytes, Duration), (Instant, oneshot::Sender<Direct>)>| async move {
            let Batch { terms: (command, _), keys, mut waiters, .. } = batch;
            let deadline =
                waiters.iter().flatten().map(|(deadline, _)| *deadline).min().unwrap_or_else(Instant::now);
            let done = |index: usize, direct: Direct| {
                // A caller may have stopped waiting.
                waiters[index].drain(..).for_each(|(_, waiter)| drop(waiter.send(direct.clone())));
            };
            client.read_directly(snapshot, &command, &keys, deadline, done).await;
        };
        stream::iter(self.registers().reads.take()).for_each_concurrent(None, send).await;
    }

    /// Calls `done` once for each register, with its index.
    async fn read_directly(
        &self,
        snapshot: &Snapshot,
        command: &Bytes,
        names: &[Bytes],
        deadline: Instant,
        mut done: impl FnMut(usize, Direct),
    ) {
        let (mut readings, questions) = self.plan(snapshot, command, names);
        let ask = |question| self.ask_acceptor(snapshot, command, names, question, deadline);
        let mut under_way: FuturesUnordered<_> = questions.into_iter().map(ask).collect();
        while let Some((Question { owner, runs_command, indices, .. }, answer)) = under_way.next().await {
            let (hint, mut held) = match answer {
                Ok(held) => (None, held.into_iter()),
                Err(hint) => (hint, Vec::new().into_iter()),
            };
            let is_answered = held.len() > 0;
            for index in indices {
                let (held, Some(reading)) = (held.next(), &mut readings[index]) else { continue };
                let direct = match held {
                    Some(Some(held)) => reading.add(snapshot.ring.id(), owner, runs_command, held),
                    // It did not fit the answer.
                    None if is_answered => {
                        under_way.push(ask(Question {
                            owner,
                            runs_command,
                            indices: [index][..].into(),
                            len: 0,
                        }));
                        None
                    }
                    Some(None) | None => Some(Err(hint)),
                };
                if let Some(direct) = direct {
                    readings[index] = None;
                    done(index, direct);
                }
            }
        }
    }

    /// Chooses a quorum for each register. All prefer the same servers, so that a batch takes few messages.
    fn plan<'a>(
        &self,
        snapshot: &'a Snapshot,
        command: &Bytes,
        names: &[Bytes],
    ) -> (Vec<Option<Reading<'a>>>, Vec<Question>) {
        let (local, mut servers) =
            (self.local_servers(snapshot), Vec::from_iter(snapshot.ring.servers().indices()));
        let turn = self.reads().fetch_add(1, Ordering::Relaxed) % servers.len();
        servers.rotate_left(turn);
        servers.sort_by_key(|server| !local.contains(server));
        snapshot.slow_last(&mut servers, &self.overdue(QuorumKind::Read));
        // An expiry ends on time only if it counts from the proposer's own clock.
        let asks_proposer = *command == *FETCH_TIMED;
        let replies_max = (COPIES_LEN_MAX / self.registers().reply_len.get().max(1)).clamp(1, NAMES_MAX);
        let (mut readings, mut questions) = (Vec::with_capacity(names.len()), Vec::<Question>::new());
        for (index, name) in names.iter().enumerate() {
            let (group, mut asked) =
                (snapshot.ring.group(partition_of(name)), SmallVec::<[ServerIndex; 8]>::new());
            let proposer = asks_proposer.then(|| likely_proposer(snapshot, group)).flatten();
            let others =
                servers.iter().filter(|&&server| group.owners.contains(&server) && Some(server) != proposer);
            for &owner in proposer.iter().chain(others) {
                let runs_command = asked.is_empty();
                let names_max = if runs_command { replies_max } else { NAMES_MAX };
                let last = questions
                    .iter_mut()
                    .rfind(|last| (last.owner, last.runs_command) == (owner, runs_command));
                let fits = |last: &&mut Question| {
                    local.contains(&owner)
                        || last.indices.len() < names_max && last.len + name.len() < NAMES_LEN_MAX
                };
                match last.filter(fits) {
                    Some(last) => {
                        last.indices.push(index);
                        last.len += name.len() + 1;
                    }
                    None => questions.push(Question {
                        owner,
                        runs_command,
                        indices: [index][..].into(),
                        len: command.len() + name.len(),
                    }),
                }
                asked.push(owner);
                if group.is_quorum(|owner| asked.contains(&owner)) {
                    break;
                }
            }
            readings.push(Some(Reading {
                group,
                unanswered: asked.len(),
                tally: Tally::default(),
                held: None,
            }));
        }
        (readings, questions)
    }

    async fn ask_acceptor(
        &self,
        snapshot: &Snapshot,
        command: &Bytes,
        names: &[Bytes],
        question: Question,
        deadline: Instant,
    ) -> (Question, Result<Vec<Option<Held>>, Option<Hint>>) {
        let (ring, owner) = (snapshot.ring.id(), question.owner);
        let names = question.indices.iter().map(|&index| names[index].clone()).collect();
        let command = if question.runs_command { command.clone() } else { Bytes::new() };
        let request =
            Request::Client(ClientRequest::ReadRegisters(ReadRegisters { ring, owner, command, names }));
        let share = deadline.saturating_duration_since(Instant::now()) / SILENCE_SHARE;
        let options = CallOptions {
            silence: Some(share.min(self.config().silence_max)),
            ..CallOptions::until(deadline)
        };
        let answered = match snapshot.address_of(owner) {
            Ok(to) => self.endpoint().ask_owned(to, request, options).with_failover(true).await,
            Err(error) => Err(CallError::NoAddress(error)),
        };
        self.window(QuorumKind::Read).heard(&answered);
        let held = match answered.map(|answered| answered.answer) {
            Ok(Answer::Client(ClientAnswer::Held(held))) => {
                let longest =
                    held.iter().flatten().map(Held::len_max).max().filter(|_| question.runs_command);
                longest.into_iter().for_each(|len| self.registers().reply_len.saw(len));
                Ok(held)
            }
            Ok(_) => {
                snapshot.is_behind(owner);
                Err(None)
            }
            Err(CallError::Overloaded { is_busy: true, .. } | CallError::Full) => Err(None),
            Err(_) => {
                snapshot.suspect(owner);
                Err(Some(Hint::Avoid(ring, owner)))
            }
        };
        (question, held)
    }
}

fn likely_proposer(snapshot: &Snapshot, group: &Group) -> Option<ServerIndex> {
    let mut owners = SmallVec::<[ServerIndex; 8]>::from_slice(&group.owners);
    snapshot.suspects_last(&mut owners);
    owners.first().copied()
}

impl Reading<'_> {
    /// Counts an owner's answer. Returns the result after the last one.
    fn add(&mut self, ring: RingId, owner: ServerIndex, runs_command: bool, held: Held) -> Option<Direct> {
        self.tally.add(owner, held.ballot);
        if runs_command {
            self.held = Some((held, Hint::Proposer(ring, owner)));
        }
        self.unanswered -= 1;
        let is_decided = |(held, _): &(Held, Hint)| self.tally.has_decided(self.group, held.ballot);
        (self.unanswered == 0).then(|| self.held.take().filter(is_decided).ok_or(None))
    }
}
