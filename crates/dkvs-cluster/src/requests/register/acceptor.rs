//! The acceptor's side of registers: votes for proposers, serves *direct* reads, which clients send to a majority
//! without a proposer, and runs the phases of tombstone GC.
//!
//! A request whose registers are cached runs within its tick. Each answer is sent only after the state that it reports
//! is committed.

use std::cell::Cell;
use std::rc::Rc;

use bytes::Bytes;
use dkvs_commands::{Class, Command, Reply, Slot};
use dkvs_core::causal::hlc::WallMs;
use dkvs_core::register::proposer::Promise;
use dkvs_net::Reach;
use dkvs_proto::limits::LONG_COPY_LEN_MAX;
use dkvs_proto::message::Refusal;
use dkvs_proto::message::register::{Held, Phase, ReadRegisters, Tombstone, Vote, VoteCount, Voted, Voting};
use dkvs_proto::message::replica::ReplicaAnswer;
use dkvs_proto::register::Accepted;
use dkvs_replica::{Pacing, RecordKind};
use futures::stream::{self, StreamExt};
use tokio::time::Instant;

use super::pages::catch_up::Deferred;
use super::queue::decode;
use super::votes::VOTES_MAX;
use super::{CALL_MAX, Registers, check_name};
use crate::shared::owners::store_refusal;

/// How many registers of one request are loaded concurrently. The loads reach the disk as one batch.
const LOADS_AT_ONCE: usize = 32;

/// The most bytes of states in one answer. The proposer asks again for the remaining ones.
const STATES_LEN_MAX: usize = 4 << 20;

/// The most bytes of pages that one read may use on a store thread while other reads in its message wait for it.
const SHARED_READ_LEN_MAX: usize = 48 << 10;

type Answered<A> = Result<A, Refusal>;

/// A direct read that needs a thread of the store.
pub(crate) struct SlowRead {
    /// The answer so far, which still lacks the command's reply.
    held: Held,
    command: Command,
    slot: Slot,
}

impl Registers {
    /// Votes on each of a proposer's requests, and answers once the votes are committed. `count` is the proposer's vote
    /// counter, which this server stores for rollback detection.
    pub(crate) fn vote_all(
        self: &Rc<Self>,
        count: VoteCount,
        votes: Vec<Vote>,
        answer: impl FnOnce(Answered<ReplicaAnswer>) + 'static,
    ) {
        let replica = &self.owners.replica;
        replica.hear_counter(count);
        if replica.voting() == Voting::Checking && !self.disk_check.is_stuck() {
            // The check that this disk has lost no votes ends in a moment, and `Overloaded` makes the proposer ask
            // again.
            return answer(Err(Refusal::Overloaded));
        }
        if let Err(refusal) = replica.check_voting() {
            return answer(Err(refusal));
        }
        if votes.len() > VOTES_MAX {
            return answer(Err(Refusal::invalid("too many votes in one message")));
        }
        let registers = self.clone();
        let len = Cell::new(0);
        if replica.load_registers_now(votes.iter().map(|vote| &vote.name)) {
            return self.tell(votes.iter().map(|vote| self.vote(vote, &len)).collect(), answer);
        }
        self.spawn(async move {
            let cast =
                registers.for_each_loaded(&votes, |vote| &vote.name, |vote| Ok(registers.vote(vote, &len)));
            let refused = |refusal| (Voted::Refused(refusal), 0);
            registers.tell(cast.await.into_iter().map(|cast| cast.unwrap_or_else(refused)).collect(), answer);
        });
    }

    /// Votes on a cached register. Returns the commit that the answer must wait for. `len` sums the bytes of the states
    /// in that answer.
    pub(super) fn vote(self: &Rc<Self>, Vote { name, phase }: &Vote, len: &Cell<usize>) -> (Voted, u64) {
        let replica = &self.owners.replica;
        let cast = || {
            let group = self.check().and_then(|()| self.own_group(name)).map_err(Voted::Refused)?.id;
            let accept = |purpose, state: &Bytes, delta| {
                let malformed = || Voted::Refused(Refusal::invalid("the proposed state cannot be read"));
                let state = Accepted::read(state.clone()).ok().filter(|state| !state.head().is_damaged);
                let state = state.ok_or_else(malformed)?;
                let accepted = replica.accept_with(purpose, group, name, &state, delta);
                // `Behind` means that this server lacks pages of the proposal. It pulls them, and then votes.
                if matches!(accepted, Err(Voted::Behind))
                    && let Some(descriptor) = state.descriptor()
                {
                    self.defer(name, Deferred { purpose, state, root: descriptor.root.id }, delta);
                }
                Ok((Voted::Accepted, accepted?))
            };
            match phase {
                Phase::Prepare { .. } if len.get() > STATES_LEN_MAX => {
                    Err(Voted::Refused(Refusal::Overloaded))
                }
                Phase::Prepare { round, known } => {
                    let (Promise { ballot, state, floor }, commit) = replica.prepare(group, name, *round)?;
                    let state = match state {
                        Some(held) if ballot > *known => held.bytes().clone(),
                        // The proposer needs only a state that is newer than the one that it has.
                        Some(_) | None => Bytes::new(),
                    };
                    len.set(len.get() + state.len());
                    Ok((Voted::Promised { ballot, state, floor }, commit))
                }
                // This disk is behind with storing pages. Nothing else slows the proposer down, because a majority does
                // not wait for the slowest disk. Without this refusal, the commits here would grow until the disk is
                // reported as hung.
                Phase::Accept { delta: Some(_), .. } if replica.lags_on_pages() => {
                    Err(Voted::Refused(Refusal::Overloaded))
                }
                Phase::Accept { state, purpose, delta } => accept(*purpose, state, delta.as_deref()),
            }
        };
        cast().unwrap_or_else(|refused| (refused, 0))
    }

    /// Sends the votes in `cast` once the latest of their commits is done.
    fn tell(
        self: &Rc<Self>,
        cast: Vec<(Voted, u64)>,
        answer: impl FnOnce(Answered<ReplicaAnswer>) + 'static,
    ) {
        let commit = cast.iter().map(|(_, commit)| *commit).max().unwrap_or(0);
        // Weak, because the replica keeps this closure.
        let replica = Rc::downgrade(&self.owners.replica);
        let disk = self.disk_check.disk();
        self.owners.replica.after(commit, move |done| {
            let count =
                VoteCount { disk, count: replica.upgrade().map_or(0, |replica| replica.vote_counter()) };
            let voted =
                ReplicaAnswer::Voted { count, votes: cast.into_iter().map(|(voted, _)| voted).collect() };
            answer(done.map(|()| voted).map_err(store_refusal));
        });
    }

    /// Answers a direct read, for as many registers as fit.
    pub(crate) fn read_all(
        self: &Rc<Self>,
        ReadRegisters { command, names, .. }: ReadRegisters,
        reach: Reach,
        answer: impl FnOnce(Answered<Vec<Option<Held>>>) + 'static,
    ) {
        let replica = &self.owners.replica;
        let command = if command.is_empty() { Ok(None) } else { decode(&command, Class::Read).map(Some) };
        let are_numbered = names.iter().try_for_each(|name| self.check_open(name));
        let command = match self.check().and_then(|()| replica.check_voting()).and(are_numbered).and(command)
        {
            Ok(command) if names.len() <= VOTES_MAX => command,
            Ok(_) => return answer(Err(Refusal::invalid("too many registers in one read"))),
            Err(refusal) => return answer(Err(refusal)),
        };
        let len_max = match reach {
            Reach::Datagram => self.owners.peers.endpoint.batch_capacity().bytes,
            Reach::Link => LONG_COPY_LEN_MAX,
            Reach::Process => STATES_LEN_MAX,
        };
        let registers = self.clone();
        let len = Cell::new(0);
        let now = self.confirmed_time().map(|time| time.now);
        if replica.load_registers_now(&names) {
            let shown = names.iter().map(|name| self.show(name, command.as_ref(), now).transpose());
            let fitting = shown
                .take_while(|shown| shown.as_ref().map_or(true, |held| fits(held.as_ref(), &len, len_max)));
            if let Ok(held) = fitting.collect() {
                return answer(Ok(held));
            }
            // Some read needs a thread of the store, so the whole answer begins anew in a task.
            len.set(0);
        }
        // A read that needs more pages is left out, and the client repeats it in a message of its own.
        let pages_len_max = if names.len() > 1 { SHARED_READ_LEN_MAX } else { usize::MAX };
        self.spawn(async move {
            let show = async |name: &Bytes| {
                registers.load_checked(name).await.ok()?;
                let SlowRead { held, command, slot } = match registers.show(name, command.as_ref(), now)? {
                    Ok(held) => return Some(held),
                    Err(slow) => *slow,
                };
                Some(Held { reply: registers.read_slowly(name, command, slot, pages_len_max).await?, ..held })
            };
            let held = stream::iter(&names).map(show).buffered(LOADS_AT_ONCE);
            let held = held.take_while(|held| std::future::ready(fits(held.as_ref(), &len, len_max)));
            answer(Ok(held.collect().await));
        });
    }

    /// Reads the synced state of a cached register. Returns `None` if only the proposer can answer: the state is
    /// corrupt or may have expired, or this server does not know the cluster's time yet.
    pub(crate) fn show(
        &self,
        name: &[u8],
        command: Option<&Command>,
        now: Option<WallMs>,
    ) -> Option<Result<Held, Box<SlowRead>>> {
        let accepted = self.owners.replica.synced_register(name)?.ok()?;
        let head = accepted.as_ref().map(Accepted::head);
        let version = head.map_or(0, |head| head.version);
        let held = Held { ballot: head.map(|head| head.ballot), version, reply: Bytes::new() };
        let Some(command) = command else { return Some(Ok(held)) };
        let now = now?;
        if head.and_then(|head| head.expires).is_some_and(|expires| now > expires) {
            return None;
        }
        let mut slot = Slot::new(accepted.and_then(|accepted| accepted.value()), now);
        if matches!(command, Command::FetchClocked) {
            return Some(Ok(Held { reply: Reply::clocked(slot.value, self.read_clock()).encode(), ..held }));
        }
        Some(match self.read_now(name, command, &mut slot) {
            Some(reply) => Ok(Held { reply, ..held }),
            None => Err(Box::new(SlowRead { held, command: command.clone(), slot })),
        })
    }

    /// Tombstone GC: removes this server's copies of registers that it does not own.
    pub(crate) async fn erase(&self, names: &[Bytes]) -> Answered<()> {
        let peers = &self.owners.peers;
        let replica = &self.owners.replica;
        let erase = |name: &Bytes| {
            replica.check_voting()?;
            if peers.ring.is_changing() || self.group(name).owners.contains(&peers.me) {
                return Err(Refusal::invalid("the server may need this register"));
            }
            replica.erase_register(name).map_err(Refusal::from)
        };
        self.remove_all(names, |index| erase(&names[index])).await
    }

    /// Tombstone GC: removes tombstones that all owners hold.
    pub(crate) async fn forget(&self, tombstones: &[Tombstone]) -> Answered<()> {
        let replica = &self.owners.replica;
        let forget = |Tombstone { name, ballot }: &Tombstone| {
            replica.check_voting()?;
            replica.forget_register(self.own_group(name)?.id, name, *ballot).map_err(Refusal::from)
        };
        let names = Vec::from_iter(tombstones.iter().map(|tombstone| tombstone.name.clone()));
        self.remove_all(&names, |index| forget(&tombstones[index])).await
    }

    /// Calls `remove` with the index of each register while that is cached, and waits for the commits that it returns.
    async fn remove_all(&self, names: &[Bytes], remove: impl Fn(usize) -> Answered<u64>) -> Answered<()> {
        let replica = &self.owners.replica;
        names.iter().try_for_each(|name| check_name(name))?;
        let last_commit = Cell::new(0);
        let remove = |index: usize| {
            let commit = self.check().and_then(|()| remove(index))?;
            last_commit.update(|last| commit.max(last));
            Ok(())
        };
        // The server that leads the GC cycle times out soon, so the work must not be throttled for long.
        let pacing = Pacing::KeepUp(Some(Instant::now() + CALL_MAX / 4));
        replica.visit_run(RecordKind::Register, names, pacing, &remove).await?;
        replica.done(last_commit.get()).await.map_err(store_refusal)
    }

    /// Runs `work` for each item as soon as its register is cached.
    async fn for_each_loaded<I, A>(
        &self,
        items: &[I],
        name: fn(&I) -> &Bytes,
        work: impl Fn(&I) -> Answered<A>,
    ) -> Vec<Answered<A>> {
        let one = async |item| self.load_checked(name(item)).await.and_then(|()| work(item));
        stream::iter(items).map(one).buffered(LOADS_AT_ONCE).collect().await
    }

    /// Caches a register. Fails if this server has left the ring by then.
    async fn load_checked(&self, name: &Bytes) -> Answered<()> {
        check_name(name)?;
        self.owners.replica.load_register(name).await?;
        self.check()
    }
}

/// Adds a state to the running length `len` of an answer, and returns whether it fits. The first state always fits.
fn fits(held: Option<&Held>, len: &Cell<usize>, len_max: usize) -> bool {
    let before = len.replace(len.get() + held.map_or(1, Held::len_max));
    before == 0 || len.get() <= len_max
}
