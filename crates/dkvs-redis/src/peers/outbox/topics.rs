//! An outbox's part in the exchange of [topics](crate::peers::interest) with the other server's front end.

use std::sync::Weak;
use std::time::Duration;

use dkvs::Client;
use dkvs_proto::message::front_end::{FrontEndAnswer, FrontEndAsk, Topic};
use tokio::time::{Instant, sleep};

use super::{Outbox, Reach};
use crate::peers::interest::Told;
use crate::peers::{Nameless, Peers};
use crate::pubsub::Subscriptions;

/// The pause after a failed announcement of a new topic, which is retried for up to a minute.
const NEWS_PAUSE: Duration = Duration::from_millis(250);

impl Outbox {
    /// Waits until the server's front end filters out no topic of `version`, or is down.
    pub(in crate::peers) async fn announce(&self, version: u64) {
        loop {
            let has_told = self.has_told.notified();
            if !self.told.lock().is_before(version, Instant::now()) {
                return;
            }
            self.has_news.notify_one();
            if !self.peer().is_up() {
                return;
            }
            has_told.await;
        }
    }

    /// Assumes that the server's front end may hold any filter, because new topics could not be announced to it until
    /// now.
    pub(in crate::peers) fn tell_anew(&self) {
        *self.told.lock() = Told::unknown(Instant::now());
        self.has_news.notify_one();
    }

    /// Records that a client's subscription is confirmed now, if the server's front end may still filter it out.
    pub(in crate::peers) fn note_confirmation(&self, client: u64, version: u64) {
        let now = Instant::now();
        if self.told.lock().is_before(version, now) && self.peer().reach != Reach::Stopped {
            self.unannounced.lock().entry(client).or_insert(now);
        }
    }

    pub(super) async fn tell_news(&self, cluster: &Client, peers: &Weak<Peers>) -> Option<()> {
        loop {
            let before = *self.told.lock();
            let version = peers.upgrade()?.subscriptions.version();
            let has_unannounced = !self.unannounced.lock().is_empty() && self.peer().is_up();
            if !before.is_before(version, Instant::now()) && !has_unannounced {
                self.has_told.notify_waiters();
                self.has_news.notified().await;
                continue;
            }
            let own = peers.upgrade()?.own_name().await;
            let answer = match own {
                Ok(own) => cluster.driver().ask_front_end(&self.server, FrontEndAsk::Subscribed(own)).await,
                // No other front end can have asked an unreachable one for its topics, so none filters.
                Err(Nameless::Unreachable) => Some(FrontEndAnswer::Absent),
                Err(Nameless::Unknown) => None,
            };
            if let Some(answer) = answer {
                self.disconnect_filtered(&peers.upgrade()?.subscriptions, &answer);
                self.told.lock().note_forgotten(before, version);
                self.has_told.notify_waiters();
            } else {
                self.queue_probe();
                sleep(NEWS_PAUSE).await;
            }
        }
    }

    /// Disconnects the subscribers whose messages the server may have filtered out, by its answer to `Subscribed`.
    fn disconnect_filtered(&self, subscriptions: &Subscriptions, answer: &FrontEndAnswer) {
        let mut clients = std::mem::take(&mut *self.unannounced.lock());
        if let FrontEndAnswer::Counts(counts) = answer
            && let [filtered_ms_ago] = counts[..]
        {
            clients
                .retain(|_, confirmed| confirmed.elapsed() >= Duration::from_millis(filtered_ms_ago.into()));
            if !clients.is_empty() {
                subscriptions.disconnect(|_, _, it| clients.contains_key(&it.mailbox.client.id));
            }
        }
    }

    /// Handles `Subscribed`. Returns the milliseconds since a message for the server was last filtered out.
    pub(in crate::peers) fn stop_filtering(&self) -> Option<u32> {
        self.interest.lock().forget();
        // The server may have restarted. The first request to a restarted server is lost, so a probe is sent before any
        // message.
        self.request_probe();
        self.interest.lock().filtered?.elapsed().as_millis().try_into().ok()
    }

    pub(super) async fn ask_interest(&self, cluster: &Client, peers: &Weak<Peers>) {
        if self.interest.lock().begin_asking(Instant::now())
            && let Some(topics) = self.topics(cluster, peers).await
        {
            self.interest.lock().learn(topics);
        }
    }

    async fn topics(&self, cluster: &Client, peers: &Weak<Peers>) -> Option<Vec<Topic>> {
        let own = peers.upgrade()?.own_name().await.ok()?;
        match cluster.driver().ask_front_end(&self.server, FrontEndAsk::Interest(own)).await {
            Some(FrontEndAnswer::Topics(topics)) => Some(topics),
            Some(FrontEndAnswer::Absent) => Some(Vec::new()),
            Some(_) | None => None,
        }
    }
}
