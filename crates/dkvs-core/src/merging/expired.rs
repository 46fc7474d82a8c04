//! Decides when an edit may remove expired parts, and when it must keep them.
//!
//! A server cannot be sure that a key has expired: its clock may be wrong, or it may have missed an extension of the
//! expiry. So an edit of such a key makes a new *head* (the part with the type and the expiry of some elements), and
//! keeps the expired one *in doubt*. If the old head proves to be alive, the elements of both are combined, like those
//! of concurrent creators.
//!
//! A head has *ended* when the cluster's time is well past its expiry, and a majority of each datacenter has shown no
//! extension. Only then are its elements removed.

use super::editor::Editor;
use super::merged_value::{MergedValue, last_plain};
use crate::causal::hlc::WallMs;
use crate::causal::part::{CrdtHeader, united_heads};
use crate::causal::record::{Body, Sibling};
use crate::register::Kind;

/// The most expired heads that a record keeps in doubt. A limit is needed because a key such as a rate limiter's is
/// recreated every second, even during a long network partition. The other side can only have extended the heads that
/// it knew before, so the oldest are kept. So is the newest, whose extension may be in flight.
const HEADS_IN_DOUBT_MAX: usize = 4;

impl Editor<'_> {
    /// Whether [`Editor::remove_ended`] would remove something, if all parts that expired before `time` had ended.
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
            // The tombstone keeps the expiry, as that of a plain value does, so it reads as expired and not as deleted.
            let expired = merged.expires();
            self.write_plain(Body::Tombstone, self.record.removal_time(), expired);
        } else {
            let heads = self.begin(merged.kind());
            self.finish(heads);
        }
    }

    /// The expired heads that an edit of a live key keeps. If they hide a plain value, all of them stay, or that value
    /// would reappear.
    pub(super) fn expired_heads_to_keep(&self, kind: Kind) -> Vec<CrdtHeader> {
        let expired = self.expired_heads(kind);
        let hides_plain =
            || MergedValue::of(self.record, self.now).is_some_and(|it| it.has_plain_behind_expired());
        if expired.is_empty() || hides_plain() { expired } else { self.heads_in_doubt(kind) }
    }

    /// The heads that have expired on this server, but may be alive on another owner.
    pub(super) fn heads_in_doubt(&self, kind: Kind) -> Vec<CrdtHeader> {
        let mut heads = self.expired_heads(kind);
        heads.retain(|head| head.end() >= self.ended_before);
        heads.sort_by_key(|head| head.id.created);
        if heads.len() > HEADS_IN_DOUBT_MAX {
            heads.drain(HEADS_IN_DOUBT_MAX - 1..heads.len() - 1);
        }
        heads
    }

    /// Whether a plain value has expired here but may be alive elsewhere, in which case a new counter would add to it.
    pub(super) fn has_plain_in_doubt(&self, kind: Kind) -> bool {
        let Some(plain) = self.expired_plain() else { return false };
        kind == Kind::STRING
            && plain.write.body.value().is_some()
            && plain.write.expires >= Some(self.ended_before)
    }

    /// The plain value that the key would show if it had not expired. `None` if parts hide that value.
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
