//! Pub/sub: who has subscribed to what on this front end.
//!
//! ```text
//!   PUBLISH ─┬─> Subscriptions::deliver ──> a Mailbox for each subscriber ──> its connection
//!            └─> an outbox for each other server ──> that server's inbox ──> Subscriptions::deliver
//! ```
//! A subscription is kept only at the front end where it was made, and a message is sent to each server that may have a
//! subscriber for it. Delivery is at most once, and in each publisher's order. Nothing is stored, and a subscriber
//! that misses a message is disconnected: see [`gap`]. A message reaches only its publisher's [team](teams).

mod subscriber;

mod teams;

mod gap;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use dkvs_commands::glob;
use dkvs_metrics::Budget;
use dkvs_proto::limits::LIST_LEN_MAX;
use dkvs_proto::message::channels::{EventSource, Gap, Post, Team};
use dkvs_proto::message::front_end::{Published, Topic, TopicKind};
use dkvs_transaction::procedure_limits::MESSAGE_LEN_MAX;
use parking_lot::Mutex;
use tokio::time::Instant;

pub(crate) use self::gap::{Losses, gap_of};
pub(crate) use self::subscriber::Subscriber;
use self::subscriber::{Delivery, Mailbox};
use self::teams::limit_of;
pub(crate) use self::teams::{EVENT_PREFIXES, event_database, team_of};
use crate::address::Address;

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

const MESSAGES_LOST: &str = "messages for it may be lost, because one step had more keyspace events than a server has \
                             memory for, or another server could not reach this one";

/// The channels of Sentinel clients, on which all teams hear of failovers.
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
    /// For each database, the [`EventSource::version`] of its last event.
    event_versions: Mutex<BTreeMap<u8, u64>>,
}

/// The subscriptions of all teams to each name, by the id of their client.
type Table = HashMap<Bytes, BTreeMap<u64, Subscription>>;

pub(crate) struct Subscription {
    pub(crate) mailbox: Arc<Mailbox>,
    pub(crate) since: Instant,
}

/// A subscriber, and the pattern by which it gets a message.
type Receiver = (Arc<Mailbox>, Option<Bytes>);

/// The memory that a message takes in a queue.
pub(crate) fn message_len(message: &Published) -> usize {
    ENTRY_LEN + message.topic.name.len() + message.payload.len()
}

/// Like [`message_len`], for a post.
pub(crate) fn post_len(post: &Post) -> usize {
    match post {
        Post::Message(_, message) | Post::Event(_, message) => message_len(message),
        Post::Gap(gap) => ENTRY_LEN + gap.channel.name.len(),
    }
}

pub(crate) fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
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
        Self {
            tables: Mutex::default(),
            budget,
            undelivered,
            master_name,
            version: AtomicU64::new(0),
            event_versions: Mutex::default(),
        }
    }

    /// Rises whenever a topic gets its first subscriber.
    pub(crate) fn version(&self) -> u64 {
        self.version.load(Ordering::SeqCst)
    }

    /// The topics of all teams, unless they are too many to send to other front ends.
    pub(crate) fn all_topics(&self) -> Option<Vec<Topic>> {
        let tables = self.tables.lock();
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

    pub(crate) fn is_empty(&self) -> bool {
        self.tables.lock().iter().all(Table::is_empty)
    }

    pub(crate) fn has_failover_listeners(&self) -> bool {
        let channels = [DOWN, SWITCH].map(|name| Topic { kind: TopicKind::Channel, name: name.into() });
        channels.iter().any(|channel| !self.receivers(channel, |_| true).is_empty())
    }

    /// Queues a message for its subscribers here, and counts them. A gap disconnects its subscribers instead.
    pub(crate) fn deliver(&self, post: Post) -> usize {
        let (team, message) = match post {
            Post::Message(team, message) => (team, message),
            Post::Event(source, event) => {
                self.check_order(source);
                (Team::UNLIMITED, event)
            }
            Post::Gap(gap) => {
                self.disconnect_concerned(&gap);
                return 0;
            }
        };
        let receivers = self.receivers_of(team, &message.topic);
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

    /// Disconnects the subscribers of a database's events, if an earlier writer's event comes after a later one's.
    fn check_order(&self, EventSource { db, version }: EventSource) {
        let is_late = self.event_versions.lock().insert(db, version) > Some(version);
        for prefix in EVENT_PREFIXES.iter().filter(|_| is_late) {
            let channel = Topic {
                kind: TopicKind::Channel,
                name: [prefix, format!("{db}__:").as_bytes()].concat().into(),
            };
            self.disconnect_concerned(&Gap { team: Team::UNLIMITED, channel, is_prefix: true, age_ms: 0 });
        }
    }

    /// Disconnects the subscribers that may have missed a message on one of their topics.
    pub(crate) fn disconnect(&self, has_missed: impl Fn(TopicKind, &[u8], &Subscription) -> bool) {
        let tables = self.tables.lock();
        for kind in [TopicKind::Channel, TopicKind::Pattern, TopicKind::Shard] {
            for (name, subscriptions) in &tables[kind as usize] {
                for subscription in subscriptions.values().filter(|it| has_missed(kind, name, it)) {
                    subscription.mailbox.close(MESSAGES_LOST);
                }
            }
        }
    }

    fn disconnect_concerned(&self, gap: &Gap) {
        let has_missed = |kind, name: &[u8], subscription: &Subscription| {
            let listener = subscription.mailbox.team();
            subscription.since.elapsed() >= Duration::from_millis(gap.age_ms)
                && (self.hears(listener, gap.team, &gap.channel) || may_share_events(gap, kind, name))
                && gap::concerns(gap, kind, name)
        };
        if gap.is_prefix {
            return self.disconnect(has_missed);
        }
        // Thousands of such gaps may come at once, so they are looked up like messages.
        let tables = self.tables.lock();
        let direct = tables[gap.channel.kind as usize].get_key_value(&gap.channel.name);
        let direct = direct.map(|entry| (gap.channel.kind, entry));
        let patterns = tables[TopicKind::Pattern as usize].iter().map(|entry| (TopicKind::Pattern, entry));
        for (kind, (name, subscriptions)) in direct.into_iter().chain(patterns) {
            for subscription in subscriptions.values().filter(|it| has_missed(kind, name, it)) {
                subscription.mailbox.close(MESSAGES_LOST);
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
        for (mailbox, pattern) in self.receivers(&topic, |_| true) {
            let message =
                Published { topic: topic.clone(), payload: payload(&mailbox.client.announced).into() };
            mailbox.push(Arc::new(Delivery { message, _charges: None }), pattern, WAITING_LEN_MAX);
        }
    }

    /// How often a team's message on this channel would be delivered here.
    pub(crate) fn deliveries(&self, team: Team, channel: &Topic) -> usize {
        self.receivers_of(team, channel).len()
    }

    /// The number of a team's clients here that have subscribed to exactly this topic.
    pub(crate) fn subscribers(&self, team: Team, topic: &Topic) -> usize {
        let tables = self.tables.lock();
        let subscriptions =
            tables[topic.kind as usize].get(&topic.name).into_iter().flat_map(BTreeMap::values);
        subscriptions.filter(|it| it.mailbox.team() == team).count()
    }

    /// The number of topics of a kind that have a subscriber here, in any team.
    pub(crate) fn count(&self, kind: TopicKind) -> usize {
        self.tables.lock()[kind as usize].len()
    }

    /// A team's topics of the pattern's kind that match it.
    pub(crate) fn topics(&self, team: Team, pattern: &Topic) -> Vec<Topic> {
        let tables = self.tables.lock();
        let matching = tables[pattern.kind as usize].iter().filter(|(name, subscriptions)| {
            subscriptions.values().any(|it| it.mailbox.team() == team)
                && try_match(&pattern.name, name) == Some(true)
        });
        matching.map(|(name, _)| Topic { kind: pattern.kind, name: name.clone() }).collect()
    }

    /// Whether the team `listener` hears what the team `publisher` publishes on this channel.
    fn hears(&self, listener: Team, publisher: Team, channel: &Topic) -> bool {
        let covers = |db| limit_of(listener).is_some_and(|limit| limit.allows_number(db));
        listener == publisher
            || publisher == Team::UNLIMITED && event_database(&channel.name).is_some_and(covers)
    }

    fn receivers_of(&self, team: Team, channel: &Topic) -> Vec<Receiver> {
        self.receivers(channel, |listener| self.hears(listener, team, channel))
    }

    /// The receivers among the teams for which `hears` holds. It disconnects those whose pattern takes too long to
    /// match, since they may miss a message.
    fn receivers(&self, channel: &Topic, hears: impl Fn(Team) -> bool) -> Vec<Receiver> {
        let tables = self.tables.lock();
        let is_hearing = |subscription: &&Subscription| hears(subscription.mailbox.team());
        let direct = tables[channel.kind as usize].get(&channel.name).into_iter().flat_map(BTreeMap::values);
        let mut receivers = Vec::from_iter(direct.filter(is_hearing).map(|it| (it.mailbox.clone(), None)));
        if channel.kind != TopicKind::Channel {
            return receivers;
        }
        for (pattern, subscriptions) in &tables[TopicKind::Pattern as usize] {
            let mailboxes = subscriptions.values().filter(is_hearing).map(|it| &it.mailbox);
            match try_match(pattern, &channel.name) {
                Some(true) => {
                    receivers.extend(mailboxes.map(|mailbox| (mailbox.clone(), Some(pattern.clone()))));
                }
                Some(false) => {}
                None => mailboxes.for_each(|mailbox| {
                    mailbox.close(
                        "its pattern takes too long to match: use a simpler one, or shorter channel names",
                    );
                }),
            }
        }
        receivers
    }

    fn add(&self, topic: Topic, mailbox: &Arc<Mailbox>) {
        let mut tables = self.tables.lock();
        let subscriptions = tables[topic.kind as usize].entry(topic.name).or_default();
        self.version.fetch_add(subscriptions.is_empty().into(), Ordering::SeqCst);
        subscriptions
            .insert(mailbox.client.id, Subscription { mailbox: mailbox.clone(), since: Instant::now() });
    }

    fn remove(&self, kind: TopicKind, name: &Bytes, client: u64) {
        let table = &mut self.tables.lock()[kind as usize];
        if let Some(subscriptions) = table.get_mut(name) {
            subscriptions.remove(&client);
            if subscriptions.is_empty() {
                table.remove(name);
            }
        }
    }
}

/// Whether a gap's prefix is too short to name a database, and both it and a subscription may have keyspace events.
fn may_share_events(gap: &Gap, kind: TopicKind, name: &[u8]) -> bool {
    let is_vague =
        gap.is_prefix && gap.team == Team::UNLIMITED && event_database(&gap.channel.name).is_none();
    is_vague
        && EVENT_PREFIXES.into_iter().any(|prefix| {
            prefix.iter().zip(&gap.channel.name).all(|(one, other)| one == other)
                && gap::may_begin_with(kind, name, prefix)
        })
}
