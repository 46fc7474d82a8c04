//! Writes of one key wait for each other, and then only the last of them is written.
//!
//! It is as if they had been written one right after the other, with nobody reading in between. So writes of one
//! key through one door leave no siblings, and keep their order. [Updates](super::updates) of the key take turns with
//! them.
//!
//! Writes with a client's context do not come here. Writes of different keys never wait for each other.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use dkvs::{Error, Written};
use smallvec::SmallVec;
use tokio::sync::oneshot;

use super::Reads;
use super::updates::{self, Edit, Update, Updated};
use super::waiting::{Outcome, answered, tell};
use crate::failure::Failure;
use crate::store::{Change, Numbers, Store};

/// Sends writes to the cluster.
pub(crate) struct Writes {
    store: Arc<dyn Store>,
    reads: Arc<Reads>,
    under_way: Mutex<UnderWay>,
}

/// The keys that are being written, each with the commands that come next.
type UnderWay = HashMap<(Bytes, Numbers), Option<Box<Round>>>;

/// The commands that wait for a key. A connection has commands in only one of the lists, so the order between the
/// lists is free.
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
    pub(crate) fn new(store: Arc<dyn Store>, reads: Arc<Reads>) -> Arc<Self> {
        Arc::new(Self { store, reads, under_way: Mutex::default() })
    }

    /// Writes a key. The write is under way when this returns. It goes on if the future is dropped.
    pub(crate) fn put(
        self: &Arc<Self>,
        change: Change,
        numbers: Numbers,
    ) -> impl Future<Output = Result<Arc<Written>, Failure>> + use<> {
        let (writer, written) = oneshot::channel();
        self.add(change.key.clone(), numbers, |round| round.writes.push(Write { change, writer }));
        answered(written)
    }

    /// Reads a key, and edits its value if it has one. `edit` gets the end of the value. The update is under way when
    /// this returns.
    pub(crate) fn update(
        self: &Arc<Self>,
        key: Bytes,
        numbers: Numbers,
        edit: Box<dyn Fn(Option<i64>) -> Edit + Send>,
    ) -> impl Future<Output = Result<Arc<Updated>, Failure>> + use<> {
        let (updater, updated) = oneshot::channel();
        self.add(key, numbers, |round| round.updates.push_back(Update { edit, updater }));
        answered(updated)
    }

    fn add(self: &Arc<Self>, key: Bytes, numbers: Numbers, add: impl FnOnce(&mut Round)) {
        match self.under_way().entry((key.clone(), numbers)) {
            Entry::Vacant(place) => {
                place.insert(None);
                let mut round = Round::default();
                add(&mut round);
                tokio::spawn(self.clone().send(key, numbers, round));
            }
            Entry::Occupied(place) => add(place.into_mut().get_or_insert_default()),
        }
    }

    /// Writes a key until no more commands wait for it.
    async fn send(self: Arc<Self>, key: Bytes, numbers: Numbers, mut round: Round) {
        loop {
            while !round.writes.is_empty() {
                self.write_some(&mut round.writes, numbers).await;
            }
            while !round.updates.is_empty() {
                // Boxed, so that plain writes need no memory for it.
                Box::pin(updates::run_some(&*self.store, &self.reads, &key, numbers, &mut round.updates))
                    .await;
            }
            let mut under_way = self.under_way();
            let Entry::Occupied(mut place) = under_way.entry((key.clone(), numbers)) else { return };
            match place.get_mut().take() {
                Some(next) => round = *next,
                None => return drop(place.remove()),
            }
        }
    }

    /// Answers the first writes with one request. Values and deletions share none, because a full disk takes only
    /// deletions.
    async fn write_some(&self, writes: &mut SmallVec<[Write; 1]>, numbers: Numbers) {
        let is_deletion = |write: &Write| write.change.value.is_none();
        let alike = writes.iter().take_while(|write| is_deletion(write) == is_deletion(&writes[0])).count();
        let Write { change, writer } = writes.remove(alike - 1);
        let written = self.store.put(change, numbers).await;
        // A refusal may be about this value, so the write before it gets its own chance.
        let is_refused = matches!(written, Err(Error::Usage(_) | Error::Refused { .. }));
        let replaced = writes.drain(..if is_refused { 0 } else { alike - 1 });
        tell(replaced.map(|write| write.writer).chain([writer]), written);
    }

    fn under_way(&self) -> MutexGuard<'_, UnderWay> {
        self.under_way.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
