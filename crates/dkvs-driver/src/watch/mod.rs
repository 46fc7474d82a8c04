//! Watches: streams of a key's states, without polling.
//!
//! ```text
//!   watcher ─┐                      ┌─> session ── parked ──> owner A
//!   watcher ─┼─> feed of the key ───┼─> session ── parked ──> owner B      a session has all keys of its owner
//!   watcher ─┘                      └─> session ── parked ──> owner C
//! ```
//! A *session* keeps a request parked at one owner, which answers with a *notice* when its copy of a key changes. A
//! key's `feed`, the task that follows it for all its watchers, adopts a state once a read quorum has reported it. If
//! the owners differ for long, or too few of them are reachable, the feed reads the key instead. So notices only save
//! time and traffic: a lost owner or a new ring causes more reads, but loses no state.
//!
//! Invariants:
//! - A feed moves only to a state that `order.rs` proves to be later, or that all owners hold. `expiry.rs` has the
//!   rules for states that differ only by what has expired.
//! - A feed stops reading only while a read quorum of the owners reports its state, and no owner reports a later one.

// The watchers of quorum keys. Those of registers are in `register/watch.rs`.
mod cursor;
pub mod key;
pub mod subscription;

// Feeds, and the rules for their states.
mod expiry;
mod feed;
mod order;
mod reads;
pub mod state;

// The owners' sessions, and the registry of feeds and sessions.
mod session;
pub mod shared;

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::stream::{self, BoxStream};
use futures::{Stream, StreamExt};
use tokio::sync::Notify;
use tokio::time::sleep;

pub use self::cursor::{Cursor, CursorParseError};
use self::feed::OUTAGE_MIN;
use self::state::State;
use self::subscription::Subscription;
use crate::error::Error;

/// The pause before a watch that could not begin tries again.
const BEGIN_PAUSE: Duration = Duration::from_millis(500);

/// How long [`Watch::confirm`] waits for a state that its caller has already seen elsewhere.
const CONFIRM_WAIT_MAX: Duration = Duration::from_secs(1);

/// The states of a key, as a [`Stream`]. It may skip states, but never misses the last one. It goes back only if all
/// owners have lost a write, or if a wrong clock had expired a value.
///
/// An error means that the watch cannot begin, or has been unable to determine the key's state for ten seconds. The
/// watch keeps trying, and reports each outage once. The stream ends only after an error that [is
/// final](Error::ends_watch).
#[must_use = "a watch begins when it is polled"]
pub struct Watch<T> {
    /// The items. `Ok(None)` answers a request for confirmation: there is no later state.
    news: BoxStream<'static, Result<Option<T>, Error>>,
    confirmation: Arc<Notify>,
}

/// One kind of watcher.
pub(crate) trait Watcher: Send + 'static {
    type Item: Send + 'static;

    /// Subscribes, and returns the first state that is no older than the reader's. It may be cancelled or fail, and is
    /// then called again. If it has to wait for such a state, it fails after `wait_max`.
    fn begin(
        &mut self,
        wait_max: Duration,
    ) -> impl Future<Output = Result<(Subscription, Arc<State>), Error>> + Send;

    /// The item for a state. `None` if the reader has it already.
    fn show(&mut self, state: &State) -> Result<Option<Self::Item>, Error>;
}

/// Drives a [`Watcher`] from one state to the next.
struct Follower<W> {
    watcher: W,
    /// The subscription, once the watch has begun.
    subscription: Option<Subscription>,
    /// Whether the reader has been told of the present outage.
    has_failed: bool,
    confirmation: Arc<Notify>,
}

impl<T: Send + 'static> Watch<T> {
    pub(crate) fn of<W: Watcher<Item = T>>(watcher: W) -> Self {
        let confirmation = Arc::<Notify>::default();
        let follower =
            Follower { watcher, subscription: None, has_failed: false, confirmation: confirmation.clone() };
        let news = stream::unfold(Some(follower), |follower| async {
            let mut follower = follower?;
            let news = follower.news().await;
            if news.as_ref().is_err_and(Error::ends_watch) {
                return Some((news, None));
            }
            Some((news, Some(follower)))
        });
        Self { news: news.fuse().boxed(), confirmation }
    }

    /// The next state. It is cancel safe.
    pub async fn next(&mut self) -> Option<Result<T, Error>> {
        StreamExt::next(self).await
    }

    /// Reads the key now, and returns its next state. `None` proves that the key has not changed. A silent watch does
    /// not prove that, because it may have lost its quorum a moment ago.
    ///
    /// # Errors
    /// Fails if the key's state cannot be determined.
    pub async fn confirm(&mut self) -> Result<Option<T>, Error> {
        self.confirmation.notify_one();
        self.news.next().await.unwrap_or_else(|| Err(Error::Usage("the watch has ended".into())))
    }
}

impl<W: Watcher> Follower<W> {
    async fn news(&mut self) -> Result<Option<W::Item>, Error> {
        let confirmation = self.confirmation.clone();
        tokio::select! {
            biased;
            () = confirmation.notified() => Box::pin(self.confirm()).await,
            item = self.next_item() => item.map(Some),
        }
    }

    async fn next_item(&mut self) -> Result<W::Item, Error> {
        loop {
            if self.has_failed {
                sleep(BEGIN_PAUSE).await;
            }
            let state = match &mut self.subscription {
                Some(subscription) => subscription.next().await,
                // The future is boxed, to keep an idle watch small.
                None => Box::pin(self.begin(OUTAGE_MIN)).await,
            };
            let item = state.and_then(|state| self.watcher.show(&state));
            let was_reported = std::mem::replace(&mut self.has_failed, item.is_err());
            match item {
                Ok(Some(item)) => return Ok(item),
                Err(error) if !was_reported || error.ends_watch() => return Err(error),
                Ok(None) | Err(_) => {}
            }
        }
    }

    async fn confirm(&mut self) -> Result<Option<W::Item>, Error> {
        loop {
            if let Some(subscription) = &self.subscription {
                let state = subscription.fresh().await?;
                return self.watcher.show(&state);
            }
            let first = self.begin(CONFIRM_WAIT_MAX).await?;
            if let Some(item) = self.watcher.show(&first)? {
                return Ok(Some(item));
            }
        }
    }

    async fn begin(&mut self, wait_max: Duration) -> Result<Arc<State>, Error> {
        let (subscription, state) = self.watcher.begin(wait_max).await?;
        self.subscription = Some(subscription);
        Ok(state)
    }
}

impl<T> Stream for Watch<T> {
    type Item = Result<T, Error>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        loop {
            // The result of a confirmation whose caller was cancelled may arrive here, and is skipped.
            match ready!(self.news.poll_next_unpin(cx)).map(Result::transpose) {
                Some(None) => {}
                news => return Poll::Ready(news.flatten()),
            }
        }
    }
}

impl<T> std::fmt::Debug for Watch<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Watch")
    }
}
