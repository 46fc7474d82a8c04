//! Serializes the writes of each quorum key, and sends only the last of those waiting.
//!
//! The effect is that of writing them back to back with no read in between. There is one queue for each key and choice
//! of quorum (N, R, W and scope). So writes of one key through one front end, with the same choice, keep their order
//! and leave no siblings. [Updates](super::updates), the read-modify-write commands such as `EXPIRE`, share that queue.
//!
//! Writes with a client's context do not queue. Writes of different keys never wait for each other.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use dkvs::{Error, Written};
use dkvs_core::key_queue::KeyQueue;
use dkvs_driver::routing::snapshot::Chosen;
use dkvs_transaction::failure::Failure;
use futures::future::Either;
use parking_lot::Mutex;
use smallvec::SmallVec;
use tokio::sync::oneshot;

use super::client::QuorumClient;
use super::reads::Reads;
use super::updates::{self, Returns, Update, UpdateAction, Updated};
use super::waiting::{Outcome, QueueName, answered, tell, while_awaited};
use crate::requests::Change;

/// Sends writes to the cluster.
pub(crate) struct Writes {
    client: Arc<QuorumClient>,
    reads: Arc<Reads>,
    value_len_max: usize,
    waiting: Arc<Mutex<KeyQueue<QueueName, WriteOrUpdate>>>,
}

enum WriteOrUpdate {
    Write(Write),
    Update(Update),
}

/// The commands taken from a queue at one time. Either list may run first, because no connection has commands in both:
/// a pipeline never has a write and an update of the same key in flight together (`connection/footprint.rs`).
#[derive(Default)]
struct WriteBatch {
    writes: SmallVec<[Write; 1]>,
    updates: VecDeque<Update>,
}

struct Write {
    change: Change,
    writer: oneshot::Sender<Outcome<Written>>,
}

impl Writes {
    pub(crate) fn new(client: Arc<QuorumClient>, reads: Arc<Reads>, value_len_max: usize) -> Arc<Self> {
        Arc::new(Self { client, reads, value_len_max, waiting: Arc::default() })
    }

    /// A handle for another thread, which shares the queues. A key's queue is served by the thread that found it empty.
    pub(crate) fn with_thread(&self, client: Arc<QuorumClient>, reads: Arc<Reads>) -> Arc<Self> {
        Arc::new(Self { client, reads, waiting: self.waiting.clone(), ..*self })
    }

    /// Writes a key. A change without a context is queued at once, and one with a context starts when the future is
    /// polled. Dropping the future withdraws it.
    pub(crate) fn put(
        self: &Arc<Self>,
        change: Change,
        choice: Chosen,
    ) -> impl Future<Output = Result<Arc<Written>, Failure>> + use<> {
        // A value that is too long bypasses the queue. It must get its error, and in the queue a later write could
        // replace it unsent.
        let is_too_long = change.value.as_ref().is_some_and(|value| value.len() > self.value_len_max);
        if change.context.is_some() || is_too_long {
            let putting = self.client.put(change, choice);
            return Either::Right(async { Ok(Arc::new(putting.await?)) });
        }
        let (writer, written) = oneshot::channel();
        self.add(change.key.clone(), choice, WriteOrUpdate::Write(Write { change, writer }));
        Either::Left(answered(written))
    }

    /// Starts a read-modify-write. If the key has a value, `decide` gets that value's expiry, in Unix milliseconds or
    /// `None` if it never expires, and chooses what to do with the value.
    pub(crate) fn update(
        self: &Arc<Self>,
        key: Bytes,
        choice: Chosen,
        returns: Returns,
        decide: Box<dyn Fn(Option<i64>) -> UpdateAction + Send>,
    ) -> impl Future<Output = Result<Arc<Updated>, Failure>> + use<> {
        let (updater, updated) = oneshot::channel();
        self.add(key, choice, WriteOrUpdate::Update(Update { decide, returns, updater }));
        answered(updated)
    }

    fn add(self: &Arc<Self>, key: Bytes, choice: Chosen, command: WriteOrUpdate) {
        let name = QueueName { key, choice };
        let Some(first) = self.waiting.lock().start_or_push(name.clone(), command) else { return };
        let mut batch = WriteBatch::default();
        batch.push(first);
        tokio::spawn(self.clone().serve(name, batch));
    }

    /// Writes a key until no more commands wait for it.
    async fn serve(self: Arc<Self>, name: QueueName, mut batch: WriteBatch) {
        loop {
            while !batch.writes.is_empty() {
                self.write_some(&mut batch.writes, name.choice).await;
            }
            while !batch.updates.is_empty() {
                // Boxed, to keep the future of a plain write small.
                Box::pin(updates::run_some(&self.client, &self.reads, &name, &mut batch.updates)).await;
            }
            if self.waiting.lock().try_release(&name) {
                return;
            }
            let arrived = self.waiting.lock().take(&name, |_| true);
            batch.writes.reserve(arrived.len());
            for command in arrived {
                batch.push(command);
            }
        }
    }

    /// Answers the leading `writes` that are all values or all deletions. Only the last of them is sent, and the
    /// earlier ones, which it replaces, get its result. Values and deletions are kept apart, because a full disk
    /// accepts only deletions.
    async fn write_some(&self, writes: &mut SmallVec<[Write; 1]>, choice: Chosen) {
        let is_deletion = |write: &Write| write.change.value.is_none();
        let alike = writes.iter().take_while(|write| is_deletion(write) == is_deletion(&writes[0])).count();
        let Write { change, mut writer } = writes.remove(alike - 1);
        let Some(written) = while_awaited([&mut writer], self.client.put(change, choice)).await else {
            return;
        };
        // A refusal may be specific to this value, so the earlier writes stay queued.
        let is_refused = matches!(written, Err(Error::Usage(_) | Error::Refused { .. }));
        let replaced = writes.drain(..if is_refused { 0 } else { alike - 1 });
        tell(replaced.map(|write| write.writer).chain([writer]), written);
    }
}

impl WriteBatch {
    fn push(&mut self, command: WriteOrUpdate) {
        match command {
            WriteOrUpdate::Write(write) => self.writes.push(write),
            WriteOrUpdate::Update(update) => self.updates.push_back(update),
        }
    }
}
