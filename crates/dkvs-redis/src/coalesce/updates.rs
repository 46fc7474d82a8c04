//! Commands that read a value and then delete it or change its end. Those of one key share a read and a write.
//!
//! Each is applied to the result of those before it, and only the last result is written. Written side by side, they
//! would each leave a sibling, and each `DEL` would count the key.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use dkvs::Got;
use tokio::sync::oneshot;

use super::waiting::{Outcome, tell};
use super::{Fetched, Reads};
use crate::failure::Failure;
use crate::session::{expires, shown};
use crate::store::{Change, Expiry, Numbers, Store};

/// What a command does to a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Edit {
    Keep,
    /// Gives it another end, or none.
    Expire(Option<Expiry>),
    /// Deletes the value that was read, and none that came in between.
    ExpireNow,
    /// Deletes everything that was acknowledged before.
    Delete,
}

/// The result of an update.
pub(crate) struct Updated {
    /// The read, if the key had a value when it was this command's turn.
    pub(crate) found: Option<Arc<Fetched>>,
    /// The number of owners that hold the edit. `None` if there was none.
    pub(crate) acked: Option<usize>,
}

/// A command that waits.
pub(super) struct Update {
    /// Gets the end of the value, in milliseconds since 1970.
    pub(super) edit: Box<dyn Fn(Option<i64>) -> Edit + Send>,
    pub(super) updater: oneshot::Sender<Outcome<Updated>>,
}

/// A key, as far as updates care.
#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Missing,
    Ends(Option<i64>),
}

/// Answers the first updates, at least one, with one read and at most one write.
pub(super) async fn run_some(
    store: &dyn Store,
    reads: &Arc<Reads>,
    key: &Bytes,
    numbers: Numbers,
    updates: &mut VecDeque<Update>,
) {
    let got = match reads.get(key, numbers).await {
        Ok(got) => got,
        Err(failure) => return tell(updates.drain(..).map(|update| update.updater), Err(failure)),
    };
    let read = if shown(&got).is_some() { State::Ends(expires(&got)) } else { State::Missing };
    let (turns, edit) = fold(read, updates);
    let acked = match change(key, &got, edit) {
        Some(change) => store.put(change, numbers).await.map(|written| Some(written.acked().len())),
        None => Ok(None),
    };
    let acked = acked.map_err(Failure::from);
    let updated = |state, acked| Updated { found: (state != State::Missing).then(|| got.clone()), acked };
    for (update, (state, edit)) in updates.drain(..turns.len()).zip(turns) {
        let has_edited = edit != Edit::Keep;
        let may_have_edited =
            |failure: &Failure| has_edited && failure.outcome() == dkvs_metrics::Outcome::Unknown;
        let result = match &acked {
            Ok(acked) => Ok(updated(state, acked.filter(|_| has_edited))),
            // After a failure, each command finds the key as it was read.
            Err(failure) if read.edit(&update) != Edit::Keep || may_have_edited(failure) => {
                Err(failure.clone())
            }
            Err(_) => Ok(updated(read, None)),
        };
        tell([update.updater], result);
    }
}

/// Applies the first updates. Returns what each has found and done, and the edit that stands for all of them.
fn fold(mut state: State, updates: &VecDeque<Update>) -> (Vec<(State, Edit)>, Edit) {
    let (mut turns, mut last) = (Vec::with_capacity(updates.len()), Edit::Keep);
    for update in updates {
        let edit = state.edit(update);
        let next = match edit {
            Edit::Keep => state,
            Edit::Expire(expiry) => State::Ends(expiry.map(Expiry::time)),
            // Values and deletions share no write, because a full disk takes only deletions.
            Edit::ExpireNow | Edit::Delete if last != Edit::Keep => break,
            Edit::ExpireNow | Edit::Delete => State::Missing,
        };
        turns.push((std::mem::replace(&mut state, next), edit));
        if edit != Edit::Keep {
            last = edit;
        }
    }
    (turns, last)
}

/// The write for an edit. A value is written again with the context of the read and with its old timestamp, so it
/// hides no write that came in between.
fn change(key: &Bytes, got: &Got, edit: Edit) -> Option<Change> {
    let (value, version) = shown(got)?;
    let context = Some(got.context().clone());
    match edit {
        Edit::Keep => None,
        Edit::Expire(expires) => {
            let written = Some(version.written);
            Some(Change { expires, context, written, ..Change::set(key.clone(), value.clone()) })
        }
        Edit::ExpireNow => Some(Change { context, ..Change::delete(key.clone()) }),
        Edit::Delete => Some(Change::delete(key.clone())),
    }
}

impl State {
    fn edit(self, update: &Update) -> Edit {
        match self {
            Self::Missing => Edit::Keep,
            Self::Ends(end) => (update.edit)(end),
        }
    }
}
