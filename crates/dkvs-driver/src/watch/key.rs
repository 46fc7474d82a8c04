//! Watchers of quorum keys, and gets that are no older than a context.
//!
//! Both must first *catch up* with what their caller, the *reader*, has seen, perhaps in another datacenter. Usually
//! the key's *feed*, the task that follows it, catches up by itself. A read of all owners runs concurrently: it fetches
//! a write that is stuck, or proves that the write was deleted and its tombstone collected.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dkvs_metrics::Backoff;
use dkvs_net::CallOptions;
use dkvs_proto::context;
use dkvs_proto::message::client::{ClientAnswer, ClientRequest, Token};
use dkvs_proto::message::watch::Interest;
use dkvs_proto::message::{Answer, Refusal};
use tokio::time::{Instant, sleep, timeout};

use super::cursor::Cursor;
use super::expiry::surely_live;
use super::order::{Order, StateVersion};
use super::shared::Topic;
use super::state::{KeyState, State};
use super::subscription::Subscription;
use super::{Watch, Watcher};
use crate::driver::{Driver, silent};
use crate::error::{Error, OwnerReport};
use crate::failure_reason::FailureReason;
use crate::quorum_keys::context::Context;
use crate::quorum_keys::got::Got;
use crate::routing::follow::hedged;
use crate::routing::snapshot::Chosen;

/// Bounds of the pause before each read of all owners, which doubles each time. Most writes arrive within the first
/// pause.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// A quorum key, with the quorum settings for its reads.
pub struct WatchedKey {
    pub(crate) driver: Driver,
    pub(crate) key: Bytes,
    pub(crate) chosen: Chosen,
}

struct KeyWatcher {
    watched: WatchedKey,
    after: Option<Cursor>,
    shown: Option<StateVersion>,
}

/// What a reader has seen.
struct Seen {
    context: Context,
    /// The version that the reader has seen. If it has not given the number of values, `live` is `usize::MAX`.
    version: StateVersion,
    /// Whether the last write may exist only in hints, so that even a read of all owners cannot prove it gone.
    is_hinted: bool,
    /// Whether an earlier state is acceptable if all owners hold it. A watch continues from such a state, whereas a get
    /// fails.
    may_be_lost: bool,
}

impl WatchedKey {
    /// Begins a watch, which skips the states up to `after`.
    pub fn watch(self, after: Option<Cursor>) -> Watch<Got> {
        Watch::of(KeyWatcher { watched: self, after, shown: None })
    }

    /// Returns the result of `get` if that is no older than `context`. Otherwise it waits for the first state that is
    /// recent enough.
    pub(crate) async fn get_after(
        self,
        context: Context,
        get: impl Future<Output = Result<Got, Error>>,
        time: Duration,
    ) -> Result<Got, Error> {
        let seen = Seen::of(&context.into())?;
        let start = Instant::now();
        let got = get.await?;
        if seen.is_reached_by(&got) {
            return Ok(got);
        }
        let mut subscription = self.subscribe()?;
        let caught_up =
            timeout(time.saturating_sub(start.elapsed()), self.catch_up(&mut subscription, &seen)).await;
        let state = caught_up.map_err(|_| not_arrived(time))??;
        let got = &state.key().got;
        self.driver.check_kind(got.kind()).map(|()| got.clone())
    }

    fn subscribe(&self) -> Result<Subscription, Error> {
        self.driver.check_key(&self.key)?;
        self.driver.subscribe(&Topic { interest: Interest::Key(self.key.clone()), chosen: self.chosen }, None)
    }

    /// Waits until the feed is no older than what was seen.
    async fn catch_up(&self, subscription: &mut Subscription, seen: &Seen) -> Result<Arc<State>, Error> {
        let is_reached = |state: &Arc<State>| {
            let own = &state.key().version;
            own.builds_on(&seen.version) || own.events == seen.version.events
        };
        if let Some(state) = subscription.current().filter(is_reached) {
            return Ok(state);
        }
        let mut state = subscription.fresh().await?;
        if !state.key().version.events.descends_from(&seen.version.events) {
            self.check(&seen.context).await?;
        }
        let mut proof = Box::pin(self.ask_all_owners(seen));
        while !seen.is_reached_by(&state.key().got) {
            tokio::select! {
                biased;
                next = subscription.next() => state = next?,
                () = &mut proof => return subscription.fresh().await,
            }
        }
        Ok(state)
    }

    /// Returns once all owners hold a state that is no older than what was seen.
    async fn ask_all_owners(&self, seen: &Seen) {
        let mut backoff = Backoff::new(PAUSE_MIN, PAUSE_MAX);
        loop {
            sleep(backoff.pause()).await;
            let got = self.driver.read_all_owners(&self.key, self.chosen).await;
            match got.map(|got| StateVersion::of(&got).against(&seen.version)) {
                Ok(Order::Same | Order::Later) => return,
                Ok(Order::Unproven) if !seen.is_hinted => return,
                Ok(Order::Earlier) if !seen.is_hinted && seen.may_be_lost => return,
                Ok(Order::Unproven | Order::Earlier) | Err(_) => backoff.grow(),
            }
        }
    }

    /// Asks a server whether the context is valid for this key. Only servers can distinguish another key's context from
    /// one whose writes tombstone GC has erased.
    async fn check(&self, context: &Context) -> Result<(), Error> {
        let snapshot = &self.driver.snapshot();
        let start = Instant::now();
        if !snapshot.ring.features().has_met() {
            return Ok(());
        }
        let deadline = start + self.driver.timeout();
        let ask = |server| async move {
            let request =
                ClientRequest::CheckContext { key: self.key.clone(), context: Token(context.0.clone()) };
            let options = CallOptions::until(deadline);
            let call = self.driver.call_extended(snapshot, server, request, options, false, None);
            let answer = call.await.map_err(|error| silent(&error))?.answer;
            let Answer::Client(ClientAnswer::Checked(is_valid)) = answer else {
                return Err(OwnerReport::Failed(FailureReason::UnexpectedAnswer));
            };
            Ok(is_valid)
        };
        let answer = hedged(snapshot.best_first(), deadline, ask).await;
        let is_valid = answer.map_err(|reports| snapshot.unavailable(reports, start))?;
        if is_valid { Ok(()) } else { Err(bad_context()) }
    }
}

impl Watcher for KeyWatcher {
    type Item = Got;

    async fn begin(&mut self, wait_max: Duration) -> Result<(Subscription, Arc<State>), Error> {
        let mut subscription = self.watched.subscribe()?;
        let Some(after) = &self.after else {
            let state = subscription.fresh().await?;
            return Ok((subscription, state));
        };
        let seen = Seen { may_be_lost: true, ..Seen::of(after)? };
        // The timeout leaves time for a read to fail first, because its error is more informative.
        let time = wait_max + self.watched.driver.timeout();
        let caught_up = timeout(time, self.watched.catch_up(&mut subscription, &seen)).await;
        let state = caught_up.map_err(|_| not_arrived(time))??;
        self.shown = Some(seen.counted_in(state.key()));
        Ok((subscription, state))
    }

    fn show(&mut self, state: &State) -> Result<Option<Got>, Error> {
        let KeyState { got, version } = state.key();
        self.watched.driver.check_kind(got.kind())?;
        if let Some(shown) = &self.shown
            && version.against(shown) == Order::Same
            && surely_live(got, self.watched.driver.expiry_horizon()) <= shown.live
        {
            return Ok(None);
        }
        let had_no_value = self.shown.replace(version.clone()).is_some_and(|shown| shown.live == 0);
        if had_no_value && version.live == 0 {
            // The reader knows already that the key has no value.
            return Ok(None);
        }
        Ok(Some(got.clone()))
    }
}

impl Seen {
    fn of(Cursor { context, live }: &Cursor) -> Result<Self, Error> {
        let known = context::known(context.as_bytes()).ok_or_else(bad_context)?;
        let version = StateVersion { events: known.events, live: live.unwrap_or(usize::MAX) };
        Ok(Self { context: context.clone(), version, is_hinted: known.is_hinted, may_be_lost: false })
    }

    fn is_reached_by(&self, got: &Got) -> bool {
        matches!(StateVersion::of(got).against(&self.version), Order::Same | Order::Later)
    }

    /// The version that the reader has seen, with a bound on its number of values. If its context covers exactly this
    /// state, the reader has seen the values, but perhaps not their expiry.
    fn counted_in(mut self, KeyState { got, version }: &KeyState) -> StateVersion {
        if context::read(self.context.as_bytes()).as_ref() == Some(&version.events) {
            let expired = got.versions().iter().filter(|version| version.has_expired()).count();
            self.version.live = self.version.live.min(version.live + expired);
        }
        self.version
    }
}

fn not_arrived(time: Duration) -> Error {
    Error::Connect {
        server: "the write that the context names".into(),
        reason: format!("it has not arrived within {time:?}; try again, or read without the context").into(),
    }
}

fn bad_context() -> Error {
    Error::Usage(FailureReason::from(&Refusal::BadContext).to_string())
}
