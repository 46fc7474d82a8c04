//! Pub/sub: who has subscribed to what on this front end.
//!
//! ```text
//!   PUBLISH ─┬─> Subscriptions::deliver ──> a Mailbox for each subscriber ──> its connection
//!            └─> an outbox for each other server ──> that server's inbox ──> Subscriptions::deliver
//! ```
//! A subscription is kept only at the front end where it was made, and a message is sent to each server that may have a
//! subscriber for it. Delivery is at most once, and in each publisher's order. Nothing is stored, and a subscriber
//! that misses a message is disconnected: see [`gap`].

mod subscriber;

mod gap;

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use dkvs_commands::glob;
use dkvs_metrics::Budget;
use dkvs_proto::limits::LIST_LEN_MAX;
use dkvs_proto::message::front_end::{Published, Topic, TopicKind};
use dkvs_transaction::procedure_limits::MESSAGE_LEN_MAX;

pub(crate) use self::gap::{Gap, Losses};
pub(crate) use self::subscriber::Subscriber;
use self::subscriber::{Delivery, Mailbox};
use crate::address::Address;
use crate::lock;

/// A subscriber that is this many bytes behind is disconnected. Redis has the same limit.
const WAITING_LEN_MAX: usize = 32 << 20;

/// The lower limit that applies while the messages for all subscribers exceed their budget, because publishers never
/// wait for subscribers.
const CROWDED_LEN_MAX: usize = 256 << 10;

/// What a message or a subscription costs in a queue or a table, beside its bytes.
const ENTRY_LEN: usize = 64;

/// Limit on the units of work of one pattern match. A match takes about one for each byte of the name, unless the
/// pattern backtracks.
const MATCH_WORK_MAX: usize = 100_000;

/// Limit on the bytes of the *topics* (channels and patterns) that this front end reports to the others, so that they
/// can skip messages that nobody here wants. A pattern is charged `PATTERN_LEN`, since each message is matched against
/// it.
const TOPICS_LEN_MAX: usize = 256 << 10;
const PATTERN_LEN: usize = TOPICS_LEN_MAX / 64;

/// The channels of Sentinel clients.
const DOWN: &str = "+sdown";
const SWITCH: &str = "+switch-master";

pub(crate) struct Subscriptions {
    /// Indexed by [`TopicKind`].
    tables: Mutex<[Table; 3]>,
    /// The budget of replies, which undelivered messages count against.
    budget: Budget,
    /// A second budget for undelivered messages alone. Long replies may overdraw `budget` through no fault of a
    /// subscriber.
    undelivered: Budget,
    master_name: String,
    version: AtomicU64,
}

/// The subscribers of each name, by the id of their client.
type Table = HashMap<Bytes, BTreeMap<u64, Arc<Mailbox>>>;

/// A subscriber, and the pattern by which it gets a message.
type Receiver = (Arc<Mailbox>, Option<Bytes>);

/// The memory that a message takes in a queue.
pub(crate) fn message_len(message: &Published) -> usize {
    ENTRY_LEN + message.topic.name.len() + message.payload.len()
}

/// Matches a name against a pattern. `None` if that takes too long, because all connections wait meanwhile.
pub(crate) fn try_match(pattern: &[u8], name: &[u8]) -> Option<bool> {
    glob::matches_within(pattern, name, &mut { MATCH_WORK_MAX })
}

/// Truncates a list of topics for the answer to another server. It keeps the topic that crosses the byte limit, so that
/// the other server can detect the truncation.
pub(crate) fn truncate_topics(mut topics: Vec<Topic>) -> Vec<Topic> {
    let mut len = 0;
    let passes_limit = |topic: &Topic| {
        len += topic.name.len();
        len > MESSAGE_LEN_MAX
    };
    let count = topics.iter().position(passes_limit).map_or(usize::MAX, |last| last + 1);
    topics.truncate(count.min(LIST_LEN_MAX));
    topics
}

/// Whether [`truncate_topics`] may have left topics out of this list.
pub(crate) fn may_be_truncated(topics: &[Topic]) -> bool {
    topics.len() >= LIST_LEN_MAX
        || topics.iter().map(|topic| topic.name.len()).sum::<usize>() > MESSAGE_LEN_MAX
}

impl Subscriptions {
    pub(crate) fn new(budget: Budget, master_name: String) -> Self {
        let undelivered = Budget::new(budget.limit().max(WAITING_LEN_MAX));
        Self { tables: Mutex::default(), budget, undelivered, master_name, version: AtomicU64::new(0) }
    }

    /// Rises whenever a topic gets its first subscriber.
    pub(crate) fn version(&self) -> u64 {
        self.version.load(Ordering::SeqCst)
    }

    /// All topics, unless they are too many to send to other front ends.
    pub(crate) fn all_topics(&self) -> Option<Vec<Topic>> {
        let tables = lock(&self.tables);
        let mut len = 0;
        let kinds = [TopicKind::Channel, TopicKind::Pattern, TopicKind::Shard].into_iter();
        let topics = kinds.flat_map(|kind| {
            tables[kind as usize].keys().map(move |name| Topic { kind, name: name.clone() })
        });
        let fitting = |topic: Topic| {
            len += topic.name.len() + if topic.kind == TopicKind::Pattern { PATTERN_LEN } else { ENTRY_LEN };
            if len > TOPICS_LEN_MAX {
                return None;
            }
            Some(topic)
        };
        topics.map(fitting).collect()
    }

    pub(crate) fn has_failover_listeners(&self) -> bool {
        [DOWN, SWITCH]
            .into_iter()
            .any(|name| self.deliveries(&Topic { kind: TopicKind::Channel, name: name.into() }) > 0)
    }

    /// Queues a message for its subscribers here, and counts them. A [`Gap`] disconnects its subscribers instead.
    pub(crate) fn deliver(&self, message: Published) -> usize {
        if let Some(gap) = Gap::of(&message) {
            self.disconnect(|kind, name, mailbox| {
                gap.concerns(kind, name) && mailbox.since.elapsed() >= gap.age
            });
            return 0;
        }
        let receivers = self.receivers(&message.topic);
        let count = receivers.len();
        if count > 0 {
            let len = message_len(&message) + count * ENTRY_LEN;
            let _charges = Some([self.budget.charge(len), self.undelivered.charge(len)]);
            let delivery = Arc::new(Delivery { message, _charges });
            let len_max = if self.undelivered.is_overdrawn() { CROWDED_LEN_MAX } else { WAITING_LEN_MAX };
            for (mailbox, pattern) in receivers {
                mailbox.push(delivery.clone(), pattern, len_max);
            }
        }
        count
    }

    /// Disconnects the subscribers that may have missed a message on one of their topics.
    pub(crate) fn disconnect(&self, has_missed: impl Fn(TopicKind, &[u8], &Mailbox) -> bool) {
        let tables = lock(&self.tables);
        for kind in [TopicKind::Channel, TopicKind::Pattern, TopicKind::Shard] {
            for (name, mailboxes) in &tables[kind as usize] {
                for mailbox in mailboxes.values().filter(|mailbox| has_missed(kind, name, mailbox)) {
                    mailbox.close(
                        "messages for it may be lost, because one step had more keyspace events than a server has \
                         memory for, or another server could not reach this one",
                    );
                }
            }
        }
    }

    /// Tells Sentinel clients that the master has moved from `down` to the address at which each reaches this front
    /// end.
    pub(crate) fn tell_failover(&self, down: &Address) {
        let old = format!("{} {} {}", self.master_name, down.host, down.port);
        self.tell(DOWN, |_| format!("master {old}"));
        self.tell(SWITCH, |own| format!("{old} {} {}", own.host, own.port));
    }

    fn tell(&self, channel: &'static str, payload: impl Fn(&Address) -> String) {
        let topic = Topic { kind: TopicKind::Channel, name: channel.into() };
        for (mailbox, pattern) in self.receivers(&topic) {
            let message =
                Published { topic: topic.clone(), payload: payload(&mailbox.client.announced).into() };
            mailbox.push(Arc::new(Delivery { message, _charges: None }), pattern, WAITING_LEN_MAX);
        }
    }

    /// How often a message on this channel would be delivered here.
    pub(crate) fn deliveries(&self, channel: &Topic) -> usize {
        self.receivers(channel).len()
    }

    /// The number of clients here that have subscribed to exactly this topic.
    pub(crate) fn subscribers(&self, topic: &Topic) -> usize {
        lock(&self.tables)[topic.kind as usize].get(&topic.name).map_or(0, BTreeMap::len)
    }

    /// The number of topics of a kind that have a subscriber here.
    pub(crate) fn count(&self, kind: TopicKind) -> usize {
        lock(&self.tables)[kind as usize].len()
    }

    /// The topics of the pattern's kind that match it.
    pub(crate) fn topics(&self, pattern: &Topic) -> Vec<Topic> {
        let tables = lock(&self.tables);
        let names =
            tables[pattern.kind as usize].keys().filter(|name| try_match(&pattern.name, name) == Some(true));
        let topic = |name: &Bytes| Topic { kind: pattern.kind, name: name.clone() };
        names.map(topic).collect()
    }

    /// It disconnects the subscribers of a pattern that takes too long to match, since they may miss a message.
    fn receivers(&self, channel: &Topic) -> Vec<Receiver> {
        let tables = lock(&self.tables);
        let direct = tables[channel.kind as usize].get(&channel.name).map(|mailboxes| (None, mailboxes));
        let patterns = tables[TopicKind::Pattern as usize].iter().filter(|(pattern, mailboxes)| {
            let is_match = if channel.kind == TopicKind::Channel {
                try_match(pattern, &channel.name)
            } else {
                Some(false)
            };
            if is_match.is_none() {
                for mailbox in mailboxes.values() {
                    mailbox.close(
                        "its pattern takes too long to match: use a simpler one, or shorter channel names",
                    );
                }
            }
            is_match == Some(true)
        });
        direct
            .into_iter()
            .chain(patterns.map(|(pattern, mailboxes)| (Some(pattern), mailboxes)))
            .flat_map(|(pattern, mailboxes)| {
                mailboxes.values().map(move |mailbox| (mailbox.clone(), pattern.cloned()))
            })
            .collect()
    }

    fn add(&self, topic: Topic, mailbox: &Arc<Mailbox>) {
        let mut tables = lock(&self.tables);
        let mailboxes = tables[topic.kind as usize].entry(topic.name).or_default();
        self.version.fetch_add(mailboxes.is_empty().into(), Ordering::SeqCst);
        mailboxes.insert(mailbox.client.id, mailbox.clone());
    }

    fn remove(&self, kind: TopicKind, name: &Bytes, client: u64) {
        let table = &mut lock(&self.tables)[kind as usize];
        if let Some(mailboxes) = table.get_mut(name) {
            mailboxes.remove(&client);
            if mailboxes.is_empty() {
                table.remove(name);
            }
        }
    }
}
