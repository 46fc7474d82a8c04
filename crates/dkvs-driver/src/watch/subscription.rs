//! One watcher's subscription to a *feed*, the task that follows a key for all its watchers.

use std::sync::Arc;

use dkvs_metrics::Permit;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::feed::FeedTask;
use super::shared::{Feed, FeedStatus, Topic};
use super::state::State;
use crate::driver::Driver;
use crate::error::{Error, too_many_waiters};

/// One watcher's share of a feed.
pub struct Subscription {
    feed: Arc<Feed>,
    /// The feed's *edition*, a count of its changes, when [`Subscription::next`] last returned.
    edition: u64,
    _permit: Permit,
}

impl Driver {
    /// Joins the topic's feed. A new feed begins with `known`, or else has no state until it is asked for a
    /// fresh one.
    pub fn subscribe(&self, topic: &Topic, known: Option<State>) -> Result<Subscription, Error> {
        let _permit = self.inner.watching.watchers.try_take(1).ok_or_else(|| too_many_waiters("the key"))?;
        let mut registry = self.inner.watching.registry.lock();
        let feed = registry.feeds.entry(topic.clone()).or_insert_with(|| {
            let status = Mutex::new(FeedStatus { current: known.map(Arc::new), ..FeedStatus::default() });
            let feed =
                Arc::new(Feed { topic: topic.clone(), status, work: Notify::new(), news: Notify::new() });
            self.spawn(FeedTask::new(self.clone(), feed.clone()).run());
            feed
        });
        let mut status = feed.status.lock();
        status.watchers += 1;
        if status.watchers == 1 {
            feed.work.notify_one();
        }
        Ok(Subscription { feed: feed.clone(), edition: 0, _permit })
    }
}

impl Subscription {
    /// The feed's state, which may be a moment old.
    pub(crate) fn current(&self) -> Option<Arc<State>> {
        self.feed.status.lock().current.clone()
    }

    /// The state after a read that begins now. Concurrent callers share it.
    pub(crate) async fn fresh(&self) -> Result<Arc<State>, Error> {
        let begun = {
            let mut status = self.feed.status.lock();
            status.is_read_wanted = true;
            status.reads_begun
        };
        self.feed.work.notify_one();
        let fresh = |status: &FeedStatus| {
            if status.reads_ended <= begun {
                // A read that began before this call may miss a write that the caller knows of.
                return None;
            }
            outcome(status, status.failure.as_deref())
        };
        self.until(fresh).await
    }

    /// Waits for news since the last call. The state may be the same, as at the end of an outage.
    pub async fn next(&mut self) -> Result<Arc<State>, Error> {
        let news = |status: &FeedStatus| {
            if status.edition <= self.edition {
                return None;
            }
            outcome(status, status.outage.as_deref()).map(|news| (status.edition, news))
        };
        let (edition, news) = self.until(news).await;
        self.edition = edition;
        news
    }

    async fn until<A>(&self, find: impl Fn(&FeedStatus) -> Option<A>) -> A {
        loop {
            let news = self.feed.news.notified();
            if let Some(found) = find(&self.feed.status.lock()) {
                return found;
            }
            news.await;
        }
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        let mut status = self.feed.status.lock();
        status.watchers -= 1;
        if status.watchers == 0 {
            self.feed.work.notify_one();
        }
    }
}

fn outcome(status: &FeedStatus, error: Option<&Error>) -> Option<Result<Arc<State>, Error>> {
    error.cloned().map(Err).or_else(|| status.current.clone().map(Ok))
}
