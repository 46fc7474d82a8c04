//! What connections and peers share with the tasks of bundles.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};

use dkvs_core::register::bundle::BUNDLES;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::patience::Place;
use crate::relay::Sessions;

/// What all threads of a front end share of its bundles.
pub(crate) struct Bundles {
    pub(crate) mailboxes: [Arc<Mailbox>; BUNDLES.end as usize],
    /// The ticks of all bundles count from here, so that they share wake-ups and messages.
    pub(super) started: Instant,
    pub(super) is_stopping: AtomicBool,
}

/// The way to a bundle's task, beside its queue.
#[derive(Default)]
pub(crate) struct Mailbox {
    has_news: Notify,
    /// The commands whose clients have timed out or gone.
    impatient: Mutex<Vec<Place>>,
    /// The number of keys with an expiry that the writer has last told.
    pub(super) expiring_count: AtomicU64,
    /// The sessions of this front end's last term.
    pub(crate) sessions: Mutex<Option<Arc<Sessions>>>,
    /// Those of the term before, for the origins that were idle when it ended.
    pub(crate) former_sessions: Mutex<Option<Arc<Sessions>>>,
}

impl Bundles {
    pub(crate) fn new() -> Self {
        Self {
            mailboxes: std::array::from_fn(|_| Arc::default()),
            started: Instant::now(),
            is_stopping: false.into(),
        }
    }
}

impl Mailbox {
    /// The sessions of this term, if it is one of this front end's last two.
    pub(crate) fn sessions_of(&self, term: u64) -> Option<Arc<Sessions>> {
        let of_term =
            |sessions: &Mutex<Option<Arc<Sessions>>>| sessions.lock().clone().filter(|it| it.term == term);
        of_term(&self.sessions).or_else(|| of_term(&self.former_sessions))
    }

    pub(crate) fn wake(&self) {
        self.has_news.notify_one();
    }

    pub(crate) async fn until_woken(&self) {
        self.has_news.notified().await;
    }

    pub(crate) fn note_impatient(&self, place: Place) {
        self.impatient.lock().push(place);
        self.wake();
    }

    pub(crate) fn take_impatient(&self) -> Vec<Place> {
        std::mem::take(&mut self.impatient.lock())
    }
}
