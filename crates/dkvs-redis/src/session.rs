//! The state of a connection, and the keys as a connection sees them.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use dkvs::{Context, Got, Version as Found};
use dkvs_auth::Role;
use futures::future::{BoxFuture, Either};

use crate::clients::Client;
use crate::failure::Failure;
use crate::front_end::FrontEnd;
use crate::keyspace::atomic::Name;
use crate::keyspace::quorum::{Edit, Fetched, Updated};
use crate::pubsub::Subscriber;
use crate::store::{Change, Numbers};
use dkvs_resp::Version;

/// How many recent writes `WAIT` can recheck. Older ones count with the acknowledgements they had at the time.
const UNSETTLED_MAX: usize = 64;

pub(crate) struct Session {
    pub(crate) client: Arc<Client>,
    pub(crate) version: Version,
    pub(crate) keys: Keys,
    /// The selected database.
    pub(crate) db: u8,
    /// Boxed, to keep the task of an idle connection small.
    pub(crate) watch: Option<Box<Watch>>,
    /// Present while the client has a subscription.
    pub(crate) subscriber: Option<Box<Subscriber>>,
    pub(crate) replies: Replies,
    /// The role of the client's credential. `None` until it authenticates.
    pub(crate) role: Option<Role>,
    /// Whether the connection ends after the present reply.
    pub(crate) is_ending: bool,
}

/// What the next `EXEC` depends on.
pub(crate) enum Watch {
    /// The register must still have this version.
    Key(Name, u64),
    /// A `WATCH` has failed, so `EXEC` runs nothing.
    Failed {
        /// Whether the error has been sent. A new `WATCH` then begins anew, since libraries send no `UNWATCH` first.
        is_told: bool,
    },
}

/// The setting of `CLIENT REPLY`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Replies {
    On,
    Off,
    /// The present command and the next one get no reply.
    SkipNext,
    /// The present command gets no reply.
    Skip,
}

/// Reads and writes quorum keys for one connection.
#[derive(Clone)]
pub(crate) struct Keys {
    pub(crate) front_end: Arc<FrontEnd>,
    pub(crate) numbers: Numbers,
    pub(crate) unsettled: Arc<Unsettled>,
    /// Set while `EXEC` runs, where `WAIT` does not block.
    pub(crate) is_batch: bool,
}

/// The writes of a connection that some owners may not have yet.
#[derive(Default)]
pub(crate) struct Unsettled(Mutex<Writes>);

#[derive(Default)]
pub(crate) struct Writes {
    /// The keys, and the number of owners that had acknowledged when the write was answered.
    pub(crate) keys: VecDeque<(Bytes, usize)>,
    /// The lowest such count among the writes dropped from `keys`.
    pub(crate) fewest_before: Option<usize>,
    /// Whether the connection has changed a register. A majority of the owners holds such a write.
    pub(crate) has_registers: bool,
}

impl Session {
    pub(crate) fn new(client: Arc<Client>, front_end: Arc<FrontEnd>) -> Self {
        let keys =
            Keys { front_end, numbers: Numbers::default(), unsettled: Arc::default(), is_batch: false };
        Self {
            client,
            version: Version::Two,
            keys,
            db: 0,
            watch: None,
            subscriber: None,
            replies: Replies::On,
            role: None,
            is_ending: false,
        }
    }

    /// Whether the client could not tell a reply from a message, so that it may send only a few commands.
    pub(crate) fn is_listening(&self) -> bool {
        self.version == Version::Two && self.subscriber.is_some()
    }

    /// Whether the client must still authenticate.
    pub(crate) fn is_strangers(&self) -> bool {
        self.role.is_none() && !self.keys.front_end.config.credentials.is_open()
    }
}

impl Keys {
    /// Starts a read, whether or not the future is polled.
    pub(crate) fn get(&self, key: &Bytes) -> impl Future<Output = Result<Arc<Fetched>, Failure>> + use<> {
        self.front_end.reads.get(key, self.numbers)
    }

    /// Writes a key, and returns a context that covers the write. A change without a context starts at once, before the
    /// future is polled.
    pub(crate) fn put(&self, change: Change) -> impl Future<Output = Result<Context, Failure>> + use<> {
        let key = change.key.clone();
        // A value that is too long must get its error, even if a later write would replace it.
        let is_valid =
            change.value.as_ref().is_none_or(|value| value.len() <= self.front_end.store.value_len_max());
        let putting = if change.context.is_none() && is_valid {
            Either::Left(self.front_end.writes.put(change, self.numbers))
        } else {
            let putting = self.front_end.store.put(change, self.numbers);
            Either::Right(async { Ok(Arc::new(putting.await?)) })
        };
        let unsettled = self.unsettled.clone();
        async move {
            let written = putting.await?;
            unsettled.add(key, written.acked().len());
            Ok(written.context().clone())
        }
    }

    /// Starts a read-modify-write. If the key has a value, `edit` is called with its expiry.
    pub(crate) fn update(
        &self,
        key: Bytes,
        edit: impl Fn(Option<i64>) -> Edit + Send + 'static,
    ) -> BoxFuture<'static, Result<Arc<Updated>, Failure>> {
        let updating = self.front_end.writes.update(key.clone(), self.numbers, Box::new(edit));
        let unsettled = self.unsettled.clone();
        Box::pin(async move {
            let updated = updating.await?;
            if let Some(acked) = updated.acked {
                unsettled.add(key, acked);
            }
            Ok(updated)
        })
    }
}

/// The value that Redis clients see: the last write, if it is a value that has not expired.
pub(crate) fn shown(got: &Got) -> Option<(&Bytes, &Found)> {
    let last = got.versions().first()?;
    last.value.as_ref().map(|value| (value, last))
}

/// The expiry of that value, in Unix milliseconds.
pub(crate) fn expires(got: &Got) -> Option<i64> {
    got.versions().first()?.expires.map(|time| i64::try_from(time).unwrap_or(i64::MAX))
}

impl Unsettled {
    fn add(&self, key: Bytes, acked: usize) {
        // Copy the key, because a slice would pin the whole request buffer.
        let key = Bytes::copy_from_slice(&key);
        let writes = &mut *self.lock();
        writes.keys.push_back((key, acked));
        if writes.keys.len() > UNSETTLED_MAX
            && let Some((_, acked)) = writes.keys.pop_front()
        {
            writes.fewest_before = Some(writes.fewest_before.map_or(acked, |fewest| fewest.min(acked)));
        }
    }

    pub(crate) fn add_register(&self) {
        self.lock().has_registers = true;
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, Writes> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
