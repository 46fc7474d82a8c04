//! What the watchers, feeds and sessions of one client share. A *feed* follows one key for all its watchers. A
//! *session* receives one owner's *notices*, which report changes of its watched keys.
//!
//! Lock order: the `Registry` is always locked first.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use dkvs_core::ring::RingId;
use dkvs_core::ring::servers::ServerIndex;
use dkvs_metrics::Budget;
use dkvs_proto::message::watch::{Interest, Notice};
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore};

use super::state::State;
use crate::error::Error;
use crate::routing::snapshot::Chosen;

const WATCHERS_MAX: usize = 131_072;

/// The most concurrent reads of all feeds. When thousands of feeds begin together, they must leave room for the
/// client's other gets.
const READS_MAX: usize = 128;

pub(crate) struct Watching {
    pub(super) registry: Mutex<Registry>,
    pub(crate) watchers: Budget,
    pub(super) reads: Semaphore,
}

/// All feeds and sessions of a client. Each has its own task.
#[derive(Default)]
pub(super) struct Registry {
    pub(super) feeds: HashMap<Topic, Arc<Feed>>,
    pub(super) sessions: HashMap<Owner, SessionKeys>,
    /// The last id that was given to a session or to one of its keys.
    last_id: u64,
}

pub(super) type Owner = (RingId, ServerIndex);

/// What is watched, and with which quorum. The watchers of one topic share a feed.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Topic {
    pub(crate) interest: Interest,
    pub(crate) chosen: Chosen,
}

pub(super) struct Feed {
    pub(super) topic: Topic,
    pub(super) status: Mutex<FeedStatus>,
    /// Wakes its task.
    pub(super) work: Notify,
    /// Wakes its watchers.
    pub(super) news: Notify,
}

/// The state that a feed's task, its watchers and its sessions share.
#[derive(Default)]
pub(super) struct FeedStatus {
    pub(super) watchers: usize,
    pub(super) current: Option<Arc<State>>,
    /// The reason why `current` may be stale.
    pub(super) outage: Option<Box<Error>>,
    /// Counts the changes of `current` and `outage`.
    pub(super) edition: u64,
    pub(super) reads_begun: u64,
    pub(super) reads_ended: u64,
    pub(super) is_read_wanted: bool,
    /// Why the last read has failed.
    pub(super) failure: Option<Box<Error>>,
    /// The last notice of each owner whose session is alive.
    pub(super) notices: Vec<(ServerIndex, Notice)>,
    pub(super) has_new_notices: bool,
}

/// The keys that are watched at one owner.
#[derive(Default)]
pub(super) struct SessionKeys {
    pub(super) feeds: BTreeMap<u64, Arc<Feed>>,
    /// The lowest id that is not sent yet. The owner was sent all keys with lower ids.
    pub(super) unsent: u64,
    /// The ids of removed keys that the owner has not been told about yet.
    pub(super) removed: Vec<u64>,
    pub(super) edited: Arc<Notify>,
}

impl Default for Watching {
    fn default() -> Self {
        Self {
            registry: Mutex::default(),
            watchers: Budget::new(WATCHERS_MAX),
            reads: Semaphore::new(READS_MAX),
        }
    }
}

impl Registry {
    pub(super) fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }
}

impl Topic {
    pub(crate) fn is_reply_only(&self) -> bool {
        matches!(self.interest, Interest::Register { is_reply_only: true, .. })
    }
}

impl Feed {
    /// Records an owner's notice. `None` means that the session with that owner is lost.
    pub(super) fn hear(&self, owner: ServerIndex, notice: Option<Notice>) {
        let mut status = self.status.lock();
        status.has_new_notices |= notice.is_some();
        status.notices.retain(|(other, _)| *other != owner);
        status.notices.extend(notice.map(|notice| (owner, notice)));
        self.work.notify_one();
    }
}
