//! Writes many keys with few messages, for restores, imports and `FLUSHDB`.
//!
//! A run has the writes for one server, the first owner of all its keys. A run makes one attempt, and handles
//! only the easy cases, such as a new value for a key that has none. The caller writes the remaining keys one by one,
//! which also reveals what is wrong with them.

use std::collections::BTreeMap;

use bytes::Bytes;
use dkvs_core::register::{name_of, partition_of};
use dkvs_core::ring::position::Partition;
use dkvs_core::ring::servers::ServerIndex;
use dkvs_net::{CallError, CallOptions, Extension};
use dkvs_proto::message::client::{ClientAnswer, ClientRequest};
use dkvs_proto::message::run::{NewValue, RunOutcome, RunWrite, WRITES_MAX, WriteRun};
use dkvs_proto::message::{Answer, Durability};
use futures::stream::{self, StreamExt};
use tokio::time::{Instant, sleep_until};

use crate::driver::Driver;
use crate::quorum_keys::coordinate::named;
use crate::register::propose::likely_proposer;
use crate::routing::snapshot::Snapshot;

/// A message ends after this many bytes of keys and values, so that it and its records fit a link.
const MESSAGE_LEN: usize = 128 << 10;

/// How many messages of one call are in flight at once.
const MESSAGES_AT_ONCE: usize = 4;

/// A run yields to other clients' requests, so it may take this many times the client's timeout while its server shows
/// signs of life.
const TIMEOUT_FACTOR: u32 = 5;

/// A change of one key in a run.
#[derive(Clone, Debug)]
pub struct RunChange {
    /// The key, without a database.
    pub key: Bytes,
    /// The value for a key that has none, or `None` to delete the key.
    pub value: Option<NewValue>,
    /// The idempotency key, as in `Put::named`. A put that retries the change must use the same
    /// one.
    pub name: Option<u128>,
}

/// The writes for one server.
struct Message {
    owner: ServerIndex,
    /// The place of each write among the caller's changes.
    indices: Vec<usize>,
    writes: Vec<RunWrite>,
    len: usize,
}

impl Driver {
    /// Changes registers of the database `db`, or quorum keys and items if `db` is `None`. Returns an outcome for each
    /// change. It is fastest if the keys are in the order of a listing.
    ///
    /// No change begins after this has returned.
    pub async fn write_run(
        &self,
        db: Option<u8>,
        changes: Vec<RunChange>,
        durability: Durability,
    ) -> Vec<RunOutcome> {
        let snapshot = self.snapshot();
        let ring = &snapshot.ring;
        let mut outcomes = vec![RunOutcome::Untouched; changes.len()];
        // A run carries no N. So if the client has an N of its own, the caller has to write each quorum key alone.
        let has_usual_copies = db.is_some() || self.config().n.is_none_or(|n| n == ring.copies());
        if !ring.features().has_met() || !has_usual_copies {
            return outcomes;
        }
        let send = async |Message { owner, indices, writes, .. }| {
            let run = WriteRun { ring: ring.id(), owner, are_registers: db.is_some(), durability, writes };
            (indices, self.send_run(&snapshot, run).await)
        };
        let sends = Vec::from_iter(self.messages(&snapshot, db, changes).into_iter().map(send));
        let mut answers = stream::iter(sends).buffer_unordered(MESSAGES_AT_ONCE);
        while let Some((indices, ended)) = answers.next().await {
            for (index, outcome) in indices.into_iter().zip(ended) {
                outcomes[index] = outcome;
            }
        }
        outcomes
    }

    fn messages(&self, snapshot: &Snapshot, db: Option<u8>, changes: Vec<RunChange>) -> Vec<Message> {
        let mut first_owners = BTreeMap::new();
        let mut open = BTreeMap::<ServerIndex, Message>::new();
        let mut messages = Vec::new();
        for (index, RunChange { key, value, name }) in changes.into_iter().enumerate() {
            let key = db.map_or(key.clone(), |db| name_of(db, &key));
            let group =
                snapshot.ring.group(if db.is_some() { partition_of(&key) } else { Partition::of_key(&key) });
            let first_owner =
                first_owners.entry(group.id).or_insert_with(|| likely_proposer(snapshot, group, &[]));
            let Some(owner) = *first_owner else { continue };
            let message = open.entry(owner).or_insert(Message {
                owner,
                indices: Vec::new(),
                writes: Vec::new(),
                len: 0,
            });
            let op = name.map_or_else(|| self.next_op(), named);
            message.len += key.len() + value.as_ref().map_or(0, |value| value.bytes.len());
            message.indices.push(index);
            message.writes.push(RunWrite { key, op, value });
            if message.len >= MESSAGE_LEN || message.writes.len() == WRITES_MAX {
                messages.extend(open.remove(&owner));
            }
        }
        messages.extend(open.into_values());
        messages
    }

    async fn send_run(&self, snapshot: &Snapshot, run: WriteRun) -> Vec<RunOutcome> {
        let start = Instant::now();
        let timeout = self.timeout();
        let limit = start + timeout.saturating_mul(TIMEOUT_FACTOR);
        let silence = Some(self.silence(timeout));
        // The run must not be repeated at a restarted server, which would find the keys written and report them as
        // untouched.
        let options = CallOptions { silence, passed_on: true, ..CallOptions::until(start + timeout) };
        let owner = run.owner;
        let count = run.writes.len();
        let has_deletions = run.writes.iter().any(|write| write.value.is_none());
        let request = ClientRequest::WriteRun(run);
        let extension = Some(Extension { step: timeout, limit });
        let answered = self.call_extended(snapshot, owner, request, options, true, extension).await;
        let error = match answered.map(|answered| answered.answer) {
            Ok(Answer::Client(ClientAnswer::RunWritten(outcomes))) if outcomes.len() == count => {
                return outcomes;
            }
            // Nothing was written. The caller now writes each key alone, and those requests report the reason or fetch
            // a newer view.
            Ok(Answer::Client(ClientAnswer::Failed(_))) => return vec![RunOutcome::Untouched; count],
            Ok(_) => return vec![RunOutcome::Unknown; count],
            Err(error) => error,
        };
        snapshot.suspect(owner);
        if error.nothing_was_done() {
            return vec![RunOutcome::Untouched; count];
        }
        if has_deletions && matches!(error, CallError::Broken(_)) {
            // The server may still start the run until its lease ends. This waits for that, or the run could delete
            // what is written after the caller has finished.
            sleep_until(limit.min(Instant::now() + timeout)).await;
        }
        vec![RunOutcome::Unknown; count]
    }
}
