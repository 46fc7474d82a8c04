//! The answer to a get.

use std::sync::Arc;

use bytes::Bytes;
use dkvs_core::causal::hlc::{Hlc, WallMs};
use dkvs_core::register::{Kind, Value};
use dkvs_core::ring::servers::ServerName;
use dkvs_proto::message::client::{Found, GetDone, PutBody, Token};
use smallvec::SmallVec;

use crate::error::{Siblings, StandIn};
use crate::quorum_keys::context::Context;
use crate::routing::snapshot::Snapshot;

/// A sibling with its timestamp and expiry time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Version {
    /// The value; `None` if it has expired, or is a deletion.
    pub value: Option<Bytes>,
    /// When it was written, by the cluster's time.
    pub written: Hlc,
    /// When it expires or expired, in milliseconds since the Unix epoch.
    pub expires: Option<WallMs>,
}

impl Version {
    /// Whether it is a value that has expired, by the cluster's time.
    #[must_use]
    pub fn has_expired(&self) -> bool {
        self.value.is_none() && self.expires.is_some()
    }
}

/// The result of a get: all values of the key that no other value has replaced. Usually there is one, and
/// [`Got::value`] returns it. Concurrent writes leave several, the *siblings*.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Got {
    siblings: SmallVec<[Option<Bytes>; 1]>,
    versions: SmallVec<[Version; 1]>,
    /// The type, if the key merges.
    merged: Option<Kind>,
    context: Context,
    answered: Arc<[ServerName]>,
    stand_ins: Vec<StandIn>,
}

impl Got {
    pub(crate) fn new(snapshot: &Snapshot, done: GetDone) -> Self {
        Self::of(
            done.values,
            done.context,
            snapshot.names(done.answered).into(),
            snapshot.stand_ins(done.stand_ins),
        )
    }

    /// Builds a result from values that came without a context or the names of their owners.
    pub(crate) fn of_values(values: Vec<Found>) -> Self {
        Self::of(values, None, Arc::default(), Vec::new())
    }

    /// Assembles the result of a get.
    pub fn of(
        values: Vec<Found>,
        context: Option<Token>,
        answered: Arc<[ServerName]>,
        stand_ins: Vec<StandIn>,
    ) -> Self {
        let merged = match values[..] {
            [Found { body: PutBody::Merged(kind, _), .. }] => Some(kind),
            _ => None,
        };
        let version = |Found { body, written, expires }| {
            let value = match body {
                PutBody::Value(value) | PutBody::Merged(_, value) => Some(value),
                PutBody::Tombstone => None,
            };
            Version { value, written, expires }
        };
        let mut versions: SmallVec<[Version; 1]> = values.into_iter().map(version).collect();
        // Several clients may rewrite a value with its old timestamp, as when they extend its TTL. Such siblings are
        // duplicates of one write, so only one is kept.
        versions.dedup_by(|copy, first| {
            copy.written == first.written && copy.value.is_some() && copy.value == first.value
        });
        Self {
            siblings: shown(&versions),
            versions,
            merged,
            context: context.map(|token| Context(token.0)).unwrap_or_default(),
            answered,
            stand_ins,
        }
    }

    /// The type of the value. It is always a string, unless the client [accepts
    /// collections](crate::Driver::with_collections).
    #[doc(hidden)]
    #[must_use]
    pub fn kind(&self) -> Kind {
        self.merged.unwrap_or(Kind::STRING)
    }

    /// Whether the value is the merged total of a counter or a collection. Writing it back would discard concurrent
    /// changes.
    #[doc(hidden)]
    #[must_use]
    pub fn is_merged(&self) -> bool {
        self.merged.is_some()
    }

    /// The last write as commands see it. `None` if it is a deletion, or has expired.
    #[doc(hidden)]
    #[must_use]
    pub fn last_write(&self) -> Option<Value> {
        let last = self.versions.first()?;
        Some(Value { kind: self.kind(), bytes: last.value.clone()?, expires: last.expires })
    }

    /// About how many bytes it keeps on the heap.
    pub(crate) fn heap_len(&self) -> usize {
        let len = |version: &Version| size_of::<Version>() + version.value.as_ref().map_or(0, Bytes::len);
        self.context.0.len() + self.versions.iter().map(len).sum::<usize>()
    }

    /// A clone that shares no buffer with a message.
    pub(crate) fn deep_copy(&self) -> Self {
        let copy = |version: &Version| Version {
            value: version.value.as_deref().map(Bytes::copy_from_slice),
            ..*version
        };
        let versions: SmallVec<_> = self.versions.iter().map(copy).collect();
        Self {
            siblings: shown(&versions),
            versions,
            merged: self.merged,
            context: Context(Bytes::copy_from_slice(&self.context.0)),
            answered: self.answered.clone(),
            stand_ins: self.stand_ins.clone(),
        }
    }

    /// The number of values that have not expired.
    pub fn live(&self) -> usize {
        self.siblings.iter().flatten().count()
    }

    /// Hides the values that an earlier get has found expired, perhaps by another server's clock. `horizon` is the
    /// latest time that a correct clock can show now. Values that expire after it stay visible, because the earlier
    /// get's clock must have been wrong.
    pub(crate) fn keep_expired(&mut self, earlier: &Self, horizon: WallMs) {
        let is_due = |version: &&Version| version.has_expired() && version.expires <= Some(horizon);
        for expired in earlier.versions.iter().filter(is_due) {
            let is_same =
                |own: &&mut Version| (own.written, own.expires) == (expired.written, expired.expires);
            for own in self.versions.iter_mut().filter(is_same) {
                own.value = None;
            }
        }
        self.siblings = shown(&self.versions);
    }

    /// The key's only value; `None` if the key was never written, was deleted or has expired.
    ///
    /// # Errors
    /// [`Siblings`] if there are several values, or a value and a deletion. The caller must merge them or pick one.
    pub fn value(&self) -> Result<Option<&Bytes>, Siblings> {
        if self.siblings.len() > 1 && self.siblings.iter().any(Option::is_some) {
            return Err(Siblings { values: self.siblings.to_vec(), context: self.context.clone() });
        }
        Ok(self.latest())
    }

    /// The last sibling written, by the servers' clocks; `None` if that is a deletion or there is no value. A put with
    /// this get's context replaces all siblings, so writing back a change to this one loses the others.
    #[must_use]
    pub fn latest(&self) -> Option<&Bytes> {
        self.siblings.first()?.as_ref()
    }

    /// The siblings that have not expired, latest first. `None` is a deletion.
    #[must_use]
    pub fn siblings(&self) -> &[Option<Bytes>] {
        &self.siblings
    }

    /// All siblings with their timestamps, including expired ones. The first is the last write.
    #[must_use]
    pub fn versions(&self) -> &[Version] {
        &self.versions
    }

    /// A context that covers exactly the siblings of this get. A put or delete with it replaces them, and
    /// nothing that was written since.
    #[must_use]
    pub fn context(&self) -> &Context {
        &self.context
    }

    /// The owners that answered. With the stand-ins, there are at least `r`.
    #[must_use]
    pub fn answered(&self) -> &[ServerName] {
        &self.answered
    }

    /// The servers that stood in for owners. Empty unless the request was sloppy.
    #[must_use]
    pub fn stand_ins(&self) -> &[StandIn] {
        &self.stand_ins
    }
}

fn shown(versions: &[Version]) -> SmallVec<[Option<Bytes>; 1]> {
    versions.iter().filter(|version| !version.has_expired()).map(|version| version.value.clone()).collect()
}
