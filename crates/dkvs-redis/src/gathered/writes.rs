//! Writes of one key wait for each other, and then only the last of them is written.
//!
//! It is as if they had been written one right after the other, with nobody reading in between. So writes of one
//! key through one door leave no siblings, and keep their order.
//!
//! Only writes without a context come here. Writes of different keys never wait for each other.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use dkvs::Written;
use tokio::sync::oneshot;

use super::waiting::{Waiting, answered, tell};
use crate::failure::Failure;
use crate::store::{Change, Numbers, Store};

/// Sends writes to the cluster.
pub(crate) struct Writes {
    store: Arc<dyn Store>,
    under_way: Mutex<UnderWay>,
}

/// The keys that are being written, each with the write that comes next.
type UnderWay = HashMap<(Bytes, Numbers), Option<Box<Write>>>;

struct Write {
    change: Change,
    writers: Waiting<Written>,
}

impl Writes {
    pub(crate) fn new(store: Arc<dyn Store>) -> Arc<Self> {
        Arc::new(Self { store, under_way: Mutex::default() })
    }

    /// Writes a key. The write is under way when this returns. It goes on if the future is dropped.
    pub(crate) fn put(
        self: &Arc<Self>,
        change: Change,
        numbers: Numbers,
    ) -> impl Future<Output = Result<Arc<Written>, Failure>> + use<> {
        let (writer, written) = oneshot::channel();
        match self.under_way().entry((change.key.clone(), numbers)) {
            Entry::Vacant(place) => {
                place.insert(None);
                tokio::spawn(self.clone().send(Write { change, writers: [writer].into() }, numbers));
            }
            Entry::Occupied(mut place) => {
                let mut writers = place.get_mut().take().map(|next| next.writers).unwrap_or_default();
                writers.push(writer);
                place.insert(Some(Box::new(Write { change, writers })));
            }
        }
        answered(written)
    }

    /// Writes a key until no more writes wait for it.
    async fn send(self: Arc<Self>, mut write: Write, numbers: Numbers) {
        loop {
            let key = write.change.key.clone();
            tell(write.writers, self.store.put(write.change, numbers).await);
            let mut under_way = self.under_way();
            let Entry::Occupied(mut place) = under_way.entry((key, numbers)) else { return };
            match place.get_mut().take() {
                Some(next) => write = *next,
                None => return drop(place.remove()),
            }
        }
    }

    fn under_way(&self) -> MutexGuard<'_, UnderWay> {
        self.under_way.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
