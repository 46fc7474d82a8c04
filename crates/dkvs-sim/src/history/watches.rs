//! The part of the history that is about watches, gets after a context, and locks that queue.

use dkvs_core::causal::version::VersionVector;

use super::register_name::Name;
use super::register_operation::Time;

/// All that has waited for keys.
#[derive(Clone, Debug, Default)]
pub struct Watches {
    /// The watchers of quorum keys.
    pub keys: Vec<Watched<String, KeySeen>>,
    /// The watchers of registers, with the version of each value.
    pub registers: Vec<Watched<Name, Option<u64>>>,
    /// The gets that have named the context of a put, and succeeded.
    pub gets: Vec<GetAfter>,
    /// The times in which a client has held the lock.
    pub holds: Vec<Hold>,
}

/// What one watcher has seen, also across its changes of client.
#[derive(Clone, Debug)]
pub struct Watched<K, S> {
    /// The key.
    pub key: K,
    /// The states, each with its time.
    pub states: Vec<(Time, S)>,
    /// What another client's get has found, once nobody wrote any more and the watcher had had its time.
    pub last: Option<S>,
}

/// A state of a quorum key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeySeen {
    /// Those of its context.
    pub events: VersionVector,
    /// The number of each value, and whether it expires.
    pub values: Vec<(u64, bool)>,
}

/// A get that has named the context of a put.
#[derive(Clone, Debug)]
pub struct GetAfter {
    /// The key.
    pub key: String,
    /// The number of that put.
    pub write: u64,
    /// The events that its context knows of.
    pub named: VersionVector,
    /// The time of its return.
    pub returned: Time,
    /// Those of its result.
    pub events: VersionVector,
}

/// From getting a lock until its release, or the news that it is lost.
#[derive(Clone, Debug)]
pub struct Hold {
    /// The lock.
    pub name: Name,
    /// The fencing token.
    pub token: u64,
    /// The start.
    pub from: Time,
    /// The end.
    pub until: Time,
}

impl KeySeen {
    /// States without a value are all the same to a watcher.
    #[must_use]
    pub fn is_same(&self, other: &Self) -> bool {
        self.values == other.values && (self.values.is_empty() || self.events == other.events)
    }
}
