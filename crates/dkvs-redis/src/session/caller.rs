//! The part of a connection's state that a command in flight keeps.

use std::sync::Arc;

use bytes::Bytes;
use dkvs::{Context, Edited};
use dkvs_auth::{DatabaseLimit, Role};
use dkvs_commands::{Command, Reply};
use dkvs_core::keyspace::{Keyspace, RegisterName};
use dkvs_core::numbering::{self, Numbering};
use dkvs_driver::routing::snapshot::Chosen;
use dkvs_proto::message::channels::Team;
use dkvs_transaction::failure::Failure;
use dkvs_transaction::machine::time;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::Allowed;
use super::recent_writes::RecentWrites;
use crate::front_end::FrontEnd;
use crate::keyspace::quorum::{Fetched, Returns, UpdateAction, Updated};
use crate::pubsub::team_of;
use crate::requests::Change;
use crate::tracking::TrackedCommand;

/// Whether a client may flush a database.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum FlushRight {
    Granted,
    NeedsAdmin,
    SwitchedOff,
}

/// A connection as its commands see it: its role, its database, and its N, R and W. Commands read and write quorum keys
/// through it, and it notes their writes for `WAIT`.
#[derive(Clone)]
pub(crate) struct Caller {
    pub(crate) front_end: Arc<FrontEnd>,
    /// The id of its connection.
    pub(crate) client_id: u64,
    /// The role of the client's credential. `None` until it authenticates.
    pub(crate) role: Option<Role>,
    /// The databases of the client's credential. `None` for all.
    pub(crate) limit: Option<DatabaseLimit>,
    /// The selected database.
    pub(crate) db: u8,
    pub(crate) quorum_choice: Chosen,
    /// Set while `EXEC` runs, where `WAIT` does not block.
    pub(crate) is_in_exec: bool,
    /// Identifies the command in flight if `CLIENT TRACKING` concerns the keys that it reads or writes.
    pub(crate) tracked: Option<TrackedCommand>,
    pub(crate) recent_writes: Arc<Mutex<RecentWrites>>,
}

impl Caller {
    pub(super) fn new(front_end: Arc<FrontEnd>, client_id: u64) -> Self {
        Self {
            front_end,
            client_id,
            role: None,
            limit: None,
            db: 0,
            quorum_choice: Chosen::default(),
            is_in_exec: false,
            tracked: None,
            recent_writes: Arc::default(),
        }
    }

    /// Whether the role allows writes. A client without a role may write, because it gets this far only if the front
    /// end needs no credentials.
    pub(crate) fn may_write(&self) -> bool {
        self.role.is_none_or(|role| role >= Role::Write)
    }

    /// What the client may reach, if its credential is limited to some databases.
    pub(crate) fn allowed(&self) -> Option<Allowed> {
        self.limit.map(Allowed::new)
    }

    /// The clients with which it shares channels.
    pub(crate) fn team(&self) -> Team {
        team_of(self.limit)
    }

    /// Whether the client may learn of these keys.
    pub(crate) fn may_see(&self, keyspace: Keyspace) -> bool {
        self.allowed().is_none_or(|allowed| allowed.has_keys(keyspace))
    }

    /// The cluster's time, in Unix milliseconds.
    pub(crate) fn now(&self) -> i64 {
        time::of_cluster(self.front_end.cluster.driver())
    }

    /// The latest time that has surely passed, in Unix milliseconds.
    pub(crate) fn passed(&self) -> i64 {
        i64::try_from(self.front_end.cluster.driver().earliest_ms()).unwrap_or(i64::MAX)
    }

    /// Starts a read, whether or not the future is polled.
    pub(crate) fn get(&self, key: &Bytes) -> impl Future<Output = Result<Arc<Fetched>, Failure>> + use<> {
        self.front_end.reads.get(key, self.quorum_choice)
    }

    /// Writes a key, and returns a context that covers the write. A change without a context starts at once.
    pub(crate) fn put(&self, change: Change) -> impl Future<Output = Result<Context, Failure>> + use<> {
        let key = change.key.clone();
        let putting = self.front_end.writes.put(change, self.quorum_choice);
        let recent_writes = self.recent_writes.clone();
        async move {
            let written = putting.await?;
            recent_writes.lock().add(&key, written.acked().len());
            Ok(written.context().clone())
        }
    }

    /// Starts a read-modify-write. If the key has a value, `decide` is called with its expiry.
    pub(crate) fn update(
        &self,
        key: Bytes,
        returns: Returns,
        decide: impl Fn(Option<i64>) -> UpdateAction + Send + 'static,
    ) -> BoxFuture<'static, Result<Arc<Updated>, Failure>> {
        let updating =
            self.front_end.writes.update(key.clone(), self.quorum_choice, returns, Box::new(decide));
        let recent_writes = self.recent_writes.clone();
        Box::pin(async move {
            let updated = updating.await?;
            if let Some(acked) = updated.acked {
                recent_writes.lock().add(&key, acked);
            }
            Ok(updated)
        })
    }

    /// Starts commands on a key that merges, as one edit.
    pub(crate) fn edit(
        &self,
        key: Bytes,
        commands: Vec<Command>,
    ) -> impl Future<Output = Result<Vec<Reply>, Failure>> + use<> {
        let editing = self.front_end.edits.edit(key.clone(), self.quorum_choice, commands);
        let recent_writes = self.recent_writes.clone();
        async move {
            let Edited { replies, acked } = editing.await?;
            recent_writes.lock().add(&key, acked);
            Ok(replies)
        }
    }

    /// `maxmemory` and its policy, for the selected database.
    pub(crate) fn memory_policy(&self) -> (u64, &'static str) {
        let registers = &self.front_end.registers;
        match (self.is_in_cache(), self.shared_register()) {
            (true, None) => (self.front_end.config.eviction.bytes_max, "volatile-ttl"),
            (true, Some(_)) => (registers.transactions.cache_len_max(), "volatile-ttl"),
            (false, None) => (0, "noeviction"),
            (false, Some(_)) => (registers.transactions.bundle_len_max(), "noeviction"),
        }
    }

    /// Whether the selected database is a *cache*: `evict_from` names it, so its values may be evicted.
    pub(crate) fn is_in_cache(&self) -> bool {
        numbering::keyspace(self.db).is_some_and(|keyspace| self.front_end.config.eviction.covers(keyspace))
    }

    /// The register of the selected database, if that is a bundle which the client may see.
    pub(crate) fn shared_register(&self) -> Option<RegisterName> {
        self.front_end
            .databases
            .keyspace(self.db)
            .filter(|keyspace| self.may_see(*keyspace))?
            .shared_register()
    }

    /// Whether the client may delete all keys of a bundle, or else of any database. An upgrade alone must not make a
    /// refused flush real, so a cluster with closed numbers has no exception for bundles.
    pub(crate) fn flush_right(&self, is_bundle: bool) -> FlushRight {
        let is_own_cache = is_bundle && self.front_end.databases.numbering() == Numbering::Bundles;
        if !is_own_cache && self.role.is_some_and(|role| role < Role::Admin) {
            FlushRight::NeedsAdmin
        } else if self.front_end.config.flush.unwrap_or(is_own_cache) {
            FlushRight::Granted
        } else {
            FlushRight::SwitchedOff
        }
    }

    /// Notes for `WAIT` that a key of the registers or the bundle that is stored as `db` may change.
    pub(crate) fn note_register_change(&self, db: u8, key: &[u8]) {
        self.recent_writes.lock().registers.add(db, key);
    }
}
