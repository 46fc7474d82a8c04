//! Serializes the writes of each key, and sends only the last of those waiting.
//!
//! The effect is that of writing them back to back with no read in between. So writes of one key through one front end
//! keep their order and leave no siblings. [Updates](super::updates) of the key share the same queue.
//!
//! Writes with a client's context do not queue. Writes of different keys never wait for each other.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use dkvs::{Error, Written};
use futures::future::Either;
use smallvec::SmallVec;
use tokio::sync::oneshot;

use super::reads::Reads;
use super::updates::{self, Edit, Update, Updated};
use super::waiting::{Outcome, QueueName, answered, tell};
use crate::failure::Failure;
use crate::keyspace::backpressure::Backpressure;
use crate::lock;
use crate::requests::{Change, QuorumChoice};

/// Sends writes to the cluster.
pub(crate) struct Writes {
    backpressure: Arc<Backpressure>,
    reads: Arc<Reads>,
    value_len_max: usize,
    under_way: Arc<Mutex<UnderWay>>,
}

/// The keys with a write in flight, each with its next round of commands.
type UnderWay = HashMap<QueueName, Option<Box<Round>>>;

/// The commands waiting for a key. No connection has commands in both lists, so either list may run first.
#[derive(Default)]
struct Round {
    writes: SmallVec<[Write; 1]>,
    updates: VecDeque<Update>,
}

struct Write {
    change: Change,
    writer: oneshot::Sender<Outcome<Written>>,
}

impl Writes {
    pub(crate) fn new(backpressure: Arc<Backpressure>, reads: Arc<Reads>, value_len_max: usize) -> Arc<Self> {
        Arc::new(Self { backpressure, reads, value_len_max, under_way: Arc::default() })
    }

    /// The same queues, for another thread. A key's queue is served by the thread that has found it empty.
    pub(crate) fn with_thread(&self, backpressure: Arc<Backpressure>, reads: Arc<Reads>) -> Arc<Self> {
        Arc::new(Self { backpressure, reads, under_way: self.under_way.clone(), ..*self })
    }

    /// Writes a key. A change without a context starts at once, and continues even if the future is dropped.
    pub(crate) fn put(
        self: &Arc<Self>,
        change: Change,
        choice: QuorumChoice,
    ) -> impl Future<Output = Result<Arc<Written>, Failure>> + use<> {
        // A value that is too long must get its error, even if a later write would replace it.
        let is_too_long = change.value.as_ref().is_some_and(|value| value.len() > self.value_len_max);
        if change.context.is_some() || is_too_long {
            let putting = self.backpressure.put(change, choice);
            return Either::Right(async { Ok(Arc::new(putting.await?)) });
        }
        let (writer, written) = oneshot::channel();
        self.add(change.key.clone(), choice, |round| round.writes.push(Write { change, writer }));
        Either::Left(answered(written))
    }

    /// Starts a read-modify-write. If the key has a value, `edit` is called with its expiry.
    pub(crate) fn update(
        self: &Arc<Self>,
        key: Bytes,
        choice: QuorumChoice,
        edit: Box<dyn Fn(Option<i64>) -> Edit + Send>,
    ) -> impl Future<Output = Result<Arc<Updated>, Failure>> + use<> {
        let (updater, updated) = oneshot::channel();
        self.add(key, choice, |round| round.updates.push_back(Update { edit, updater }));
        answered(updated)
    }

    fn add(self: &Arc<Self>, key: Bytes, choice: QuorumChoice, add: impl FnOnce(&mut Round)) {
        match lock(&self.under_way).entry(QueueName { key: key.clone(), choice }) {
            Entry::Vacant(entry) => {
                entry.insert(None);
                let mut round = Round::default();
                add(&mut round);
                tokio::spawn(self.clone().send(key, choice, round));
            }
            Entry::Occupied(entry) => add(entry.into_mut().get_or_insert_default()),
        }
    }

    /// Writes a key until no more commands wait for it.
    async fn send(self: Arc<Self>, key: Bytes, choice: QuorumChoice, mut round: Round) {
        loop {
            while !round.writes.is_empty() {
                self.write_some(&mut round.writes, choice).await;
            }
            while !round.updates.is_empty() {
                // Boxed, to keep the future of a plain write small.
                Box::pin(updates::run_some(
                    &self.backpressure,
                    &self.reads,
                    &key,
                    choice,
                    &mut round.updates,
                ))
                .await;
            }
            let mut under_way = lock(&self.under_way);
            let Entry::Occupied(mut entry) = under_way.entry(QueueName { key: key.clone(), choice }) else {
                return;
            };
            match entry.get_mut().take() {
                Some(next) => round = *next,
                None => return drop(entry.remove()),
            }
        }
    }

    /// Answers a prefix of `writes` with one request. Values and deletions never share one, because a full disk accepts
    /// only deletions.
    async fn write_some(&self, writes: &mut SmallVec<[Write; 1]>, choice: QuorumChoice) {
        let is_deletion = |write: &Write| write.change.value.is_none();
        let alike = writes.iter().take_while(|write| is_deletion(write) == is_deletion(&writes[0])).count();
        let Write { change, writer } = writes.remove(alike - 1);
        let written = self.backpressure.put(change, choice).await;
        // A refusal may be specific to this value, so the earlier writes stay queued.
        let is_refused = matches!(written, Err(Error::Usage(_) | Error::Refused { .. }));
        let replaced = writes.drain(..if is_refused { 0 } else { alike - 1 });
        tell(replaced.map(|write| write.writer).chain([writer]), written);
    }
}
