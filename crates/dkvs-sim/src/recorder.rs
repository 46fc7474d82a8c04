//! Writes the history: requests and answers of clients, and the dots on disks.

use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use dkvs_core::causal::record::{OpId, Record};
use dkvs_core::ring::servers::ServerIndex;
use dkvs_metrics::Level;

use crate::history::registers::Call;
use crate::history::{Counted, Damage, History, Life, Micros, Operation, Outcome, Reaped, Stored, ValueId};
use crate::names::name_of;
use crate::plan::KEY_PREFIX;

/// The history of the run under way. Shared by clients, disks and the runner.
#[derive(Debug, Default)]
pub struct Recorder {
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    history: History,
    clients: u32,
    writes: ValueId,
    register_writes: u64,
    redis_numbers: u32,
    /// The history at the time when the quorum keys were done with.
    closed: Option<History>,
}

impl Recorder {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns an unused client number.
    pub(crate) fn new_client(&self) -> u32 {
        let mut state = self.state();
        state.clients += 1;
        state.clients
    }

    /// Returns an unused write number.
    pub(crate) fn new_write(&self) -> ValueId {
        let mut state = self.state();
        state.writes += 1;
        state.writes
    }

    /// Returns an unused number for a change of a register.
    pub(crate) fn new_register_write(&self) -> u64 {
        let mut state = self.state();
        state.register_writes += 1;
        state.register_writes
    }

    /// Returns an unused number for a Redis connection or front end.
    pub(crate) fn new_redis_number(&self) -> u32 {
        let mut state = self.state();
        state.redis_numbers += 1;
        state.redis_numbers
    }

    /// Notes a call on a register, and returns its place.
    pub(crate) fn register_called(&self, call: Call) -> usize {
        let calls = &mut self.state().history.registers.calls;
        calls.push(call);
        calls.len() - 1
    }

    /// Notes the call of an operation. Sets its `id` and returns it.
    pub(crate) fn called(&self, operation: Operation) -> usize {
        let mut state = self.state();
        let id = state.history.operations.len();
        state.history.operations.push(Operation { id, ..operation });
        id
    }

    /// Notes the write behind an operation of the real client.
    pub(crate) fn wrote(&self, op: OpId, write: ValueId) {
        self.state().history.ops.insert(op, write);
    }

    /// Notes the return of an operation.
    pub(crate) fn returned(&self, id: usize, at: Micros, outcome: Outcome) {
        let operation = &mut self.state().history.operations[id];
        operation.returned = Some(at);
        operation.outcome = outcome;
    }

    /// Notes the dots of a record on some disk.
    pub(crate) fn seen(&self, key: &Bytes, record: &Record) {
        let mut state = self.state();
        let key = name_of(key);
        let dots = state.history.dots.entry(key.clone()).or_default();
        for sibling in record.siblings() {
            dots.entry(sibling.dot).or_default().insert(sibling.write.op);
        }
        let expiries = state.history.expiries.entry(key).or_default();
        for sibling in record.siblings() {
            expiries.entry(sibling.dot).or_default().insert(sibling.write.expires);
        }
    }

    /// Notes the servers that counted for a successful operation.
    pub(crate) fn counted(&self, id: usize, counted: Counted) {
        self.state().history.counted.insert(id, counted);
    }

    /// Notes that a server writes a record of a client's key to its disk, as its own or as a hint.
    pub(crate) fn stores(&self, server: ServerIndex, key: &Bytes, stored: Stored) {
        let key = name_of(key);
        if key.starts_with(KEY_PREFIX) {
            self.state().history.stored.entry((server, key)).or_default().push(stored);
        }
    }

    /// Notes that a server removes a record of a client's key from its disk.
    pub(crate) fn reaps(&self, reaped: Reaped) {
        let mut state = self.state();
        // A server also removes copies that it does not own any more.
        let is_left = state.history.servers_change && !reaped.record.is_deleted(u64::MAX);
        if reaped.key.starts_with(KEY_PREFIX) && !is_left {
            state.history.reaped.push(reaped);
        }
    }

    /// Notes that a server has made an event under this incarnation.
    pub(crate) fn numbers(&self, server: ServerIndex, incarnation: u64) {
        self.state().history.coordinators.insert(incarnation, server);
    }

    /// Notes the damage of a disk.
    pub(crate) fn damaged(&self, damage: Damage) {
        self.state().history.damage.push(damage);
    }

    /// Notes the end of a server's or client's life.
    pub(crate) fn lived(&self, who: String, levels: Vec<Level>) {
        self.state().history.lives.push(Life { who, levels });
    }

    /// Gives access to the history.
    pub(crate) fn with<A>(&self, look: impl FnOnce(&mut History) -> A) -> A {
        look(&mut self.state().history)
    }

    /// From now on, only registers and gauges go into the history.
    pub(crate) fn close_quorum_keys(&self) {
        let mut state = self.state();
        let registers = std::mem::take(&mut state.history.registers);
        let lives = std::mem::take(&mut state.history.lives);
        let watches = std::mem::take(&mut state.history.watches);
        let open = History { registers, watches, lives, ..History::default() };
        state.closed = Some(std::mem::replace(&mut state.history, open));
    }

    /// Whether the quorum keys are done with.
    pub(crate) fn is_closed(&self) -> bool {
        self.state().closed.is_some()
    }

    /// Returns the history so far, and starts a new one.
    pub(crate) fn take(&self) -> History {
        let State { history, closed, .. } = std::mem::take(&mut *self.state());
        match closed {
            Some(closed) => History {
                registers: history.registers,
                lives: history.lives,
                watches: history.watches,
                cache_hits: closed.cache_hits + history.cache_hits,
                ..closed
            },
            None => history,
        }
    }
}
