//! What becomes of parts that have expired.
//!
//! That a key has expired is only one server's belief. Its clock may be wrong, or it may have missed an extension. So
//! an edit of such a key makes a new head, and keeps the expired one *in doubt*. If that turns out to be alive, their
//! elements are united, like those of concurrent creators.
//!
//! A head has *ended* when the cluster's time is well past its expiry, and a majority of each datacenter has shown no
//! extension. Only then are its elements removed.

use super::editor::Editor;
use super::merged_value::{MergedValue, last_plain};
use crate::causal::hlc::WallMs;
use crate::causal::part::{CrdtHeader, united_heads};
use crate::causal::record::{Body, Sibling};
use crate::register::Kind;

/// A rate limiter begins anew every second, also during a long cut. The other side can only have extended what it knew
/// before the cut, so the oldest heads stay. So does the newest, whose extension may be under way.
const HEADS_IN_DOUBT_MAX: usize = 4;

impl Editor<'_> {
    /// Whether [`Editor::remove_ended`] would remove something, if all that has expired before `time` had ended.
    #[must_use]
    pub fn has_expired_before(&self, time: WallMs) -> bool {
        if !self.record.heads().any(|head| head.end() < time) {
            return false;
        }
        let Some(merged) = MergedValue::of(self.record, self.now) else { return false };
        let expired = self.expired_heads(merged.kind());
        if merged.has_expired() {
            return expired.iter().all(|head| head.end() < time);
        }
        expired.iter().any(|head| head.end() < time) && !merged.has_plain_behind_expired()
    }

    /// Removes the elements that have ended.
    pub fn remove_ended(&mut self) {
        if !self.has_expired_before(self.ended_before) {
            return;
        }
        let Some(merged) = MergedValue::of(self.record, self.now) else { return };
        if merged.has_expired() {
            // As of a plain value, what remains is an expiry and not a deletion.
            let expired = merged.expires();
            self.write_plain(Body::Tombstone, self.record.removal_time(), expired);
        } else {
            let heads = self.begin(merged.kind());
            self.finish(heads);
        }
    }

    /// The expired heads that an edit of a live key keeps.
    pub(super) fn expired_heads_to_keep(&self, kind: Kind) -> Vec<CrdtHeader> {
        let expired = self.expired_heads(kind);
        let hides_plain =
            || MergedValue::of(self.record, self.now).is_some_and(|it| it.has_plain_behind_expired());
        if expired.is_empty() || hides_plain() { expired } else { self.heads_in_doubt(kind) }
    }

    /// The heads that have expired here, and may be alive elsewhere.
    pub(super) fn heads_in_doubt(&self, kind: Kind) -> Vec<CrdtHeader> {
        let mut heads = self.expired_heads(kind);
        heads.retain(|head| head.end() >= self.ended_before);
        heads.sort_by_key(|head| head.id.created);
        if heads.len() > HEADS_IN_DOUBT_MAX {
            heads.drain(HEADS_IN_DOUBT_MAX - 1..heads.len() - 1);
        }
        heads
    }

    /// Whether a new counter would add to a plain value that has expired here, if that is alive elsewhere.
    pub(super) fn has_plain_in_doubt(&self, kind: Kind) -> bool {
        let Some(plain) = self.expired_plain() else { return false };
        kind == Kind::STRING
            && plain.write.body.value().is_some()
            && plain.write.expires >= Some(self.ended_before)
    }

    /// The plain value that the key would show, had it not expired. One that parts hide stays hidden.
    pub(super) fn expired_plain(&self) -> Option<&Sibling> {
        let plain = last_plain(self.record)?;
        if !plain.is_expired(self.now) || MergedValue::of(self.record, self.now).is_some() {
            return None;
        }
        Some(plain)
    }

    pub(super) fn expired_heads(&self, kind: Kind) -> Vec<CrdtHeader> {
        if !self.record.heads().any(|head| head.is_expired(self.now)) {
            return Vec::new();
        }
        let mut heads = united_heads(self.record.parts());
        heads.retain(|head| head.id.kind == kind && head.is_expired(self.now));
        heads
    }
}
