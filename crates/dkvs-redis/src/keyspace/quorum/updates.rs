//! Read-modify-write commands, which delete a value or change its expiry. Those of one key share a read and a write.
//!
//! ```text
//!   read the key ──> apply the updates in order, in memory ──> write the last action ──> answer each update
//! ```
//! Each update applies to the result of the one before, and only the final result is written. If they were sent as
//! concurrent writes instead, each would leave a sibling, and several `DEL`s would each report that they had deleted
//! the key.
//!
//! A change of the expiry rewrites the latest value with the read's context, which covers all siblings. So each other
//! value is first copied with the new expiry, under an empty context. A failure in between leaves a duplicate, and
//! loses nothing.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use dkvs::{Context, Got};
use dkvs_transaction::failure::Failure;
use futures::future::join_all;
use tokio::sync::oneshot;

use super::client::QuorumClient;
use super::reads::{Fetched, Reads, expires, shown};
use super::waiting::{Outcome, QueueName, tell, while_awaited};
use crate::requests::{Change, Expiry};

const NOT_MATCHING: Failure = Failure::fixed(
    "ERR the key holds a counter or a collection that merges: add its pattern to redis_merge_keys",
);

/// The default of `siblings_max`. The copies of a key's siblings must fit in beside them.
const SIBLINGS_MAX: usize = 100;

const TOO_MANY_TO_COPY: Failure = Failure::fixed(
    "ERR the key has too many siblings to change their expiry: merge them with DKVS.GET and DKVS.PUT, or SET the key",
);

/// What a command does to a value.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum UpdateAction {
    Keep,
    /// Sets or clears the expiry.
    Expire(Option<Expiry>),
    /// Deletes the value that was read, but no concurrent write.
    ExpireNow,
    /// Deletes everything that was acknowledged before.
    Delete,
}

/// What a command's reply needs. A value counts against the reply budget until the earlier replies of its pipeline have
/// been sent, and those may wait for that budget.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Returns {
    Value,
    Count,
}

pub(crate) struct Updated {
    /// Whether the key had a value when this command was applied.
    pub(crate) existed: bool,
    /// The read of that value, for a command that [returns](Returns) it.
    pub(crate) found: Option<Arc<Fetched>>,
    /// The number of owners that acknowledged the write. `None` if this command has changed nothing.
    pub(crate) acked: Option<usize>,
}

/// A queued update.
pub(super) struct Update {
    /// Maps the value's expiry, in Unix milliseconds, to an action.
    pub(super) decide: Box<dyn Fn(Option<i64>) -> UpdateAction + Send>,
    pub(super) returns: Returns,
    pub(super) updater: oneshot::Sender<Outcome<Updated>>,
}

/// All that an update sees of a key: whether it has a value, and its expiry.
#[derive(Clone, Copy)]
enum KeyState {
    Missing,
    /// The key is missing here, but may have been written in another datacenter.
    MissingHere,
    Present {
        expires: Option<i64>,
    },
}

/// An update that was applied in memory.
struct AppliedUpdate {
    /// The key's state after the earlier updates.
    seen: KeyState,
    action: UpdateAction,
}

/// Ends a non-empty prefix of `updates` with one read and at most one change.
pub(super) async fn run_some(
    client: &Arc<QuorumClient>,
    reads: &Arc<Reads>,
    name: &QueueName,
    updates: &mut VecDeque<Update>,
) {
    let got = match reads.get(&name.key, name.choice).await {
        Ok(got) => got,
        Err(failure) => return tell(updates.drain(..).map(|update| update.updater), Err(failure)),
    };
    let stored = match shown(&got) {
        Some(_) => KeyState::Present { expires: expires(&got) },
        None if client.has_far_writers() => KeyState::MissingHere,
        None => KeyState::Missing,
    };

    client.await_grace().await;
    updates.retain(|update| !update.updater.is_closed());
    let (applied, last_action) = apply_prefix(stored, updates, client.now());
    let updaters = Vec::from_iter(updates.iter_mut().take(applied.len()).map(|update| &mut update.updater));
    let Some(written) = while_awaited(updaters, write(client, name, &got, last_action)).await else { return };

    for (update, AppliedUpdate { seen, action }) in updates.drain(..applied.len()).zip(applied) {
        let has_changed = action != UpdateAction::Keep;
        let result = match &written {
            Ok(acked) if has_changed => Ok(update.result(&got, seen, *acked)),
            Ok(_) => Ok(update.result(&got, seen, None)),
            // The write has failed, so the earlier updates have not happened. This update would change the key as it is
            // stored, so it fails too.
            Err(failure) if update.action_on(stored) != UpdateAction::Keep => Err(failure.clone()),
            // The write may still take effect, and this update with it.
            Err(failure) if has_changed && failure.outcome() == dkvs_metrics::Outcome::Unknown => {
                Err(failure.clone())
            }
            // This update does not change the stored key, so the read is enough for its reply.
            Err(_) => Ok(update.result(&got, stored, None)),
        };
        tell([update.updater], result);
    }
}

/// Applies as many updates as can share a write. Also returns the last action other than `Keep`, if there is one. Only
/// that action is written, because it overrides all before it.
fn apply_prefix(
    mut state: KeyState,
    updates: &VecDeque<Update>,
    now: i64,
) -> (Vec<AppliedUpdate>, UpdateAction) {
    let mut applied = Vec::with_capacity(updates.len());
    let mut last_action = UpdateAction::Keep;
    for update in updates {
        let action = update.action_on(state);
        let deletes = matches!(action, UpdateAction::ExpireNow | UpdateAction::Delete);
        if deletes && last_action != UpdateAction::Keep {
            // Values and deletions never share a write, because a full disk accepts only deletions.
            break;
        }
        applied.push(AppliedUpdate { seen: state, action });
        state = state.after(action, now);
        if action != UpdateAction::Keep {
            last_action = action;
        }
    }
    (applied, last_action)
}

/// Returns how many owners have acknowledged the action, or `None` if it needs no write.
async fn write(
    client: &Arc<QuorumClient>,
    name: &QueueName,
    got: &Got,
    action: UpdateAction,
) -> Result<Option<usize>, Failure> {
    let Some(change) = change_for(&name.key, got, action) else { return Ok(None) };
    if got.is_merged() && action != UpdateAction::Delete {
        // Only an edit can change the expiry of a counter or a collection. A put would replace it.
        return Err(NOT_MATCHING);
    }
    if let UpdateAction::Expire(expires) = action {
        let copies = copies_of_siblings(&name.key, got, expires);
        if !copies.is_empty() && got.versions().len() + copies.len() > SIBLINGS_MAX {
            return Err(TOO_MANY_TO_COPY);
        }
        for copied in join_all(copies.into_iter().map(|copy| client.put(copy, name.choice))).await {
            copied?;
        }
    }
    let written = client.put(change, name.choice).await?;
    Ok(Some(written.acked().len()))
}

fn change_for(key: &Bytes, got: &Got, action: UpdateAction) -> Option<Change> {
    let context = Some(got.context().clone());
    match action {
        UpdateAction::Keep => None,
        UpdateAction::Expire(expires) => {
            // With the read's context and its original timestamp, the value cannot hide a concurrent write.
            let (value, version) = shown(got)?;
            let written = Some(version.written);
            Some(Change { expires, context, written, ..Change::set(key.clone(), value.clone()) })
        }
        UpdateAction::ExpireNow => Some(Change { context, ..Change::delete(key.clone()) }),
        UpdateAction::Delete => Some(Change::delete(key.clone())),
    }
}

/// Writes that add each value but the latest once more, with another expiry.
fn copies_of_siblings(key: &Bytes, got: &Got, expires: Option<Expiry>) -> Vec<Change> {
    let [latest, others @ ..] = got.versions() else { return Vec::new() };
    let mut copies: Vec<Change> = Vec::new();
    for other in others {
        let Some(value) = &other.value else { continue };
        if other.value == latest.value || copies.iter().any(|copy| copy.value == other.value) {
            continue;
        }
        // Among equal timestamps the later expiry wins, so a copy might otherwise become the value that Redis shows.
        let written = Some(other.written.min(latest.written.previous()));
        let context = Some(Context::default());
        copies.push(Change { expires, context, written, ..Change::set(key.clone(), value.clone()) });
    }
    copies
}

impl Update {
    fn result(&self, got: &Arc<Fetched>, seen: KeyState, acked: Option<usize>) -> Updated {
        let existed = matches!(seen, KeyState::Present { .. });
        Updated { existed, found: (existed && self.returns == Returns::Value).then(|| got.clone()), acked }
    }

    fn action_on(&self, state: KeyState) -> UpdateAction {
        match state {
            KeyState::Present { expires } => (self.decide)(expires),
            // A deletion has to hide a write that is still on its way from another datacenter.
            KeyState::MissingHere if (self.decide)(None) == UpdateAction::Delete => UpdateAction::Delete,
            KeyState::MissingHere | KeyState::Missing => UpdateAction::Keep,
        }
    }
}

impl KeyState {
    fn after(self, action: UpdateAction, now: i64) -> Self {
        match action {
            UpdateAction::Keep => self,
            UpdateAction::Expire(expiry) => Self::Present { expires: expiry.map(|expiry| expiry.time(now)) },
            UpdateAction::ExpireNow | UpdateAction::Delete => Self::Missing,
        }
    }
}
