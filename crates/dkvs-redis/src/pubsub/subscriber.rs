//! One connection's subscriptions, and the messages that wait for it.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use dkvs_metrics::{Budget, Permit};
use dkvs_proto::message::channels::Team;
use dkvs_proto::message::front_end::{Published, Topic, TopicKind};
use dkvs_resp::Reply;
use dkvs_transaction::failure::Failure;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::{ENTRY_LEN, Subscriptions, message_len};
use crate::clients::Client;
use crate::metrics::Metrics;

/// One connection's subscriptions, which end when this is dropped.
pub(crate) struct Subscriber {
    subscriptions: Arc<Subscriptions>,
    waiter_bytes: Budget,
    mailbox: Arc<Mailbox>,
    /// The subscribed names, indexed by [`TopicKind`].
    names: [BTreeMap<Bytes, Permit>; 3],
}

pub(crate) struct Mailbox {
    pub(crate) client: Arc<Client>,
    /// The [`Team`] of the client's last credential.
    team: AtomicU64,
    metrics: Arc<Metrics>,
    waiting: Mutex<Undelivered>,
    has_messages: Notify,
}

#[derive(Default)]
struct Undelivered {
    /// The messages, each with the pattern that it has matched.
    messages: VecDeque<(Arc<Delivery>, Option<Bytes>)>,
    len: usize,
}

/// A message that its subscribers share.
pub(super) struct Delivery {
    pub(super) message: Published,
    pub(super) _charges: Option<[Permit; 2]>,
}

impl Subscriber {
    pub(crate) fn new(
        client: Arc<Client>,
        team: Team,
        subscriptions: Arc<Subscriptions>,
        waiter_bytes: Budget,
        metrics: Arc<Metrics>,
    ) -> Self {
        let mailbox = Mailbox {
            client,
            team: AtomicU64::new(team.0),
            metrics,
            waiting: Mutex::default(),
            has_messages: Notify::new(),
        };
        Self { subscriptions, waiter_bytes, mailbox: Arc::new(mailbox), names: Default::default() }
    }

    /// Moves the subscriptions to the channels of this team. The messages that wait from another one are dropped.
    pub(crate) fn join(&self, team: Team) {
        if self.mailbox.team.swap(team.0, Ordering::SeqCst) != team.0 {
            *self.mailbox.waiting.lock() = Undelivered::default();
        }
    }

    pub(crate) fn subscribe(&mut self, kind: TopicKind, name: &Bytes) -> Result<(), Failure> {
        if self.names[kind as usize].contains_key(name) {
            return Ok(());
        }
        let permit =
            self.waiter_bytes.try_take(name.len() + 4 * ENTRY_LEN).ok_or(Failure::NO_WAITER_MEMORY)?;
        // Copy the name, because a slice would pin the whole request buffer.
        let name = Bytes::copy_from_slice(name);
        self.subscriptions.add(Topic { kind, name: name.clone() }, &self.mailbox);
        self.names[kind as usize].insert(name, permit);
        self.mailbox.client.about.lock().subscriptions[kind as usize] += 1;
        Ok(())
    }

    pub(crate) fn unsubscribe(&mut self, kind: TopicKind, name: &Bytes) {
        if self.names[kind as usize].remove(name).is_some() {
            self.subscriptions.remove(kind, name, self.mailbox.client.id);
            self.mailbox.client.about.lock().subscriptions[kind as usize] -= 1;
        }
    }

    pub(crate) fn names(&self, kind: TopicKind) -> Vec<Bytes> {
        self.names[kind as usize].keys().cloned().collect()
    }

    /// The count in the confirmation of a subscribe or unsubscribe. As in Redis, channels and patterns are counted
    /// together, and shard channels apart.
    pub(crate) fn count(&self, kind: TopicKind) -> usize {
        let [channels, patterns, shards] = self.names.each_ref().map(BTreeMap::len);
        if kind == TopicKind::Shard { shards } else { channels + patterns }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.names.iter().all(BTreeMap::is_empty)
    }

    /// The number of messages that wait.
    pub(crate) fn waiting(&self) -> usize {
        self.mailbox.waiting.lock().messages.len()
    }

    /// Completes when a message waits.
    pub(crate) async fn has_message(&self) {
        while self.waiting() == 0 {
            self.mailbox.has_messages.notified().await;
        }
    }

    /// Takes the oldest message.
    pub(crate) fn pop(&self) -> Option<Reply> {
        let mut waiting = self.mailbox.waiting.lock();
        let (delivery, pattern) = waiting.messages.pop_front()?;
        let message @ Published { topic, payload } = &delivery.message;
        waiting.len -= message_len(message);
        if waiting.len == 0 {
            waiting.messages.shrink_to(4);
        }
        let word = match pattern {
            Some(_) => "pmessage",
            None if topic.kind == TopicKind::Shard => "smessage",
            None => "message",
        };
        let parts = [Some(word.into()), pattern, Some(topic.name.clone()), Some(payload.clone())];
        Some(Reply::Push(parts.into_iter().flatten().map(Reply::Bulk).collect()))
    }
}

impl Drop for Subscriber {
    fn drop(&mut self) {
        for kind in [TopicKind::Channel, TopicKind::Pattern, TopicKind::Shard] {
            for name in &self.names(kind) {
                self.unsubscribe(kind, name);
            }
        }
    }
}

impl Mailbox {
    pub(super) fn team(&self) -> Team {
        Team(self.team.load(Ordering::SeqCst))
    }

    /// Queues a message, or disconnects the subscriber if it is `len_max` bytes behind.
    pub(super) fn push(&self, delivery: Arc<Delivery>, pattern: Option<Bytes>, len_max: usize) {
        let mut waiting = self.waiting.lock();
        if waiting.len < len_max {
            waiting.len += message_len(&delivery.message);
            waiting.messages.push_back((delivery, pattern));
            self.has_messages.notify_one();
        } else {
            self.close(
                "it is too far behind. The limit is 32 MiB of messages, and less while all subscribers together exceed \
                 the memory for replies",
            );
        }
    }

    /// Disconnects a subscriber that would otherwise miss a message without noticing.
    pub(super) fn close(&self, reason: &str) {
        if !self.client.closed.is_cancelled() {
            self.metrics.evicted();
            tracing::warn!(client = %self.client.address, "closing the connection of a Redis subscriber: {reason}");
            self.client.closed.cancel();
        }
    }
}
