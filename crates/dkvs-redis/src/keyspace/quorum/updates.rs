//! Read-modify-write commands, which delete a value or change its expiry. Those of one key share a read and a write.
//!
//! Each applies to the result of the one before, and only the final result is written. As concurrent writes they would
//! each leave a sibling, and every `DEL` would count the key.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use dkvs::Got;
use tokio::sync::oneshot;

use super::reads::{Fetched, Reads, expires, shown};
use super::waiting::{Outcome, QueueName, tell};
use crate::failure::Failure;
use crate::keyspace::backpressure::Backpressure;
use crate::requests::{Change, Expiry};

const NOT_MATCHING: Failure = Failure::fixed(
    "ERR the key holds a counter or a collection that merges: add its pattern to redis_merge_keys",
);

/// What a command does to a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum UpdateAction {
    Keep,
    /// Sets or clears the expiry.
    Expire(Option<Expiry>),
    /// Deletes the value that was read, but no concurrent write.
    ExpireNow,
    /// Deletes everything that was acknowledged before.
    Delete,
}

pub(crate) struct Updated {
    /// The read, if the key had a value when this command was applied.
    pub(crate) found: Option<Arc<Fetched>>,
    /// The number of owners that acknowledged the edit. `None` if nothing was edited.
    pub(crate) acked: Option<usize>,
}

/// A queued update.
pub(super) struct Update {
    /// Maps the value's expiry, in Unix milliseconds, to an edit.
    pub(super) edit: Box<dyn Fn(Option<i64>) -> UpdateAction + Send>,
    pub(super) updater: oneshot::Sender<Outcome<Updated>>,
}

/// All that an update sees of a key: whether it has a value, and its expiry.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Presence {
    Missing,
    /// Missing here, but it may have been written in another datacenter. A deletion has to hide that write.
    Unseen,
    Ends(Option<i64>),
}

/// Answers a non-empty prefix of `updates` with one read and at most one write.
pub(super) async fn run_some(
    backpressure: &Arc<Backpressure>,
    reads: &Arc<Reads>,
    name: &QueueName,
    updates: &mut VecDeque<Update>,
) {
    let got = match reads.get(&name.key, name.choice).await {
        Ok(got) => got,
        Err(failure) => return tell(updates.drain(..).map(|update| update.updater), Err(failure)),
    };
    let read = match shown(&got) {
        Some(_) => Presence::Ends(expires(&got)),
        None if backpressure.has_far_writers() => Presence::Unseen,
        None => Presence::Missing,
    };
    let (steps, edit) = fold(read, updates);
    let acked = match change(&name.key, &got, edit) {
        Some(_) if got.is_merged() && edit != UpdateAction::Delete => Err(NOT_MATCHING),
        Some(change) => backpressure
            .put(change, name.choice)
            .await
            .map(|written| Some(written.acked().len()))
            .map_err(Failure::from),
        None => Ok(None),
    };
    let updated =
        |state, acked| Updated { found: matches!(state, Presence::Ends(_)).then(|| got.clone()), acked };
    for (update, (state, edit)) in updates.drain(..steps.len()).zip(steps) {
        let has_edited = edit != UpdateAction::Keep;
        let may_have_edited =
            |failure: &Failure| has_edited && failure.outcome() == dkvs_metrics::Outcome::Unknown;
        let result = match &acked {
            Ok(acked) => Ok(updated(state, acked.filter(|_| has_edited))),
            // If the write failed, each command sees the key as it was read.
            Err(failure) if read.edit(&update) != UpdateAction::Keep || may_have_edited(failure) => {
                Err(failure.clone())
            }
            Err(_) => Ok(updated(read, None)),
        };
        tell([update.updater], result);
    }
}

/// Applies a prefix of `updates`. Returns the state that each saw with its edit, and the net edit.
fn fold(mut state: Presence, updates: &VecDeque<Update>) -> (Vec<(Presence, UpdateAction)>, UpdateAction) {
    let mut steps = Vec::with_capacity(updates.len());
    let mut last = UpdateAction::Keep;
    for update in updates {
        let edit = state.edit(update);
        let next = match edit {
            UpdateAction::Keep => state,
            UpdateAction::Expire(expiry) => Presence::Ends(expiry.map(Expiry::time)),
            // Values and deletions never share a write, because a full disk accepts only deletions.
            UpdateAction::ExpireNow | UpdateAction::Delete if last != UpdateAction::Keep => break,
            UpdateAction::ExpireNow | UpdateAction::Delete => Presence::Missing,
        };
        steps.push((std::mem::replace(&mut state, next), edit));
        if edit != UpdateAction::Keep {
            last = edit;
        }
    }
    (steps, last)
}

/// The write for an edit. A value is rewritten with the read's context and its original timestamp, so it cannot hide a
/// concurrent write.
fn change(key: &Bytes, got: &Got, edit: UpdateAction) -> Option<Change> {
    let context = Some(got.context().clone());
    match edit {
        UpdateAction::Keep => None,
        UpdateAction::Expire(expires) => {
            let (value, version) = shown(got)?;
            let written = Some(version.written);
            Some(Change { expires, context, written, ..Change::set(key.clone(), value.clone()) })
        }
        UpdateAction::ExpireNow => Some(Change { context, ..Change::delete(key.clone()) }),
        UpdateAction::Delete => Some(Change::delete(key.clone())),
    }
}

impl Presence {
    fn edit(self, update: &Update) -> UpdateAction {
        match self {
            Self::Unseen if (update.edit)(None) == UpdateAction::Delete => UpdateAction::Delete,
            Self::Missing | Self::Unseen => UpdateAction::Keep,
            Self::Ends(end) => (update.edit)(end),
        }
    }
}
