//! Lets a publisher send a pub/sub message only to the front ends that may have a subscriber. A *topic* is a channel or
//! a pattern, and to *filter* is to skip a front end that lacks a message's topic in all teams.
//!
//! ```text
//!   publisher                                subscriber's front end
//!   a message reaches nobody ──Interest──>   notes who has asked
//!   filters, for a minute    <──topics────
//!   sends everything again   <─Subscribed──  SUBSCRIBE of a new topic, which is confirmed after the answer
//! ```
//! Invariant: once a subscription is confirmed, no front end that seems up filters it out. A publisher may filter for
//! the length of a *lease* after it has asked. If the publisher seems down, `Subscribed` is resent until that lease
//! ends. A front end that starts assumes that all others hold a lease from its previous process.
//!
//! A publisher that was frozen or cut off may thus filter out a confirmed subscription. So its answer to `Subscribed`
//! tells when it has last filtered, and the subscribers that were confirmed before then are disconnected.

use std::collections::HashSet;
use std::time::Duration;

use bytes::Bytes;
use dkvs_proto::message::channels::Post;
use dkvs_proto::message::front_end::{Topic, TopicKind};
use tokio::time::Instant;

use crate::pubsub::try_match;

const LEASE: Duration = Duration::from_secs(60);

/// The pause before a front end requests the topics again. It grows with their number, and bounds the cost of changing
/// subscriptions.
const ASK_PAUSE: Duration = Duration::from_secs(1);
const TOPIC_PAUSE: Duration = Duration::from_millis(1);

/// What this front end knows of another one's subscriptions.
#[derive(Default)]
pub(super) struct Interest {
    /// The end of the lease for filtering. `None` while nothing is known.
    until: Option<Instant>,
    topics: HashSet<Topic>,
    patterns: Vec<Bytes>,
    ask_after: Option<Instant>,
    /// When the pending request for topics was sent. `None` if news of a subscription has overtaken it.
    asked: Option<Instant>,
    /// When a message was last filtered out.
    pub(super) filtered: Option<Instant>,
}

/// What another front end may know of this one's subscriptions.
#[derive(Clone, Copy)]
pub(super) struct Told {
    /// The oldest [version](crate::pubsub::Subscriptions::version) that it may filter by.
    version: u64,
    until: Option<Instant>,
    /// How often it has been sent the topics.
    answers: u64,
}

impl Interest {
    pub(super) fn may_want_post(&mut self, post: &Post, now: Instant) -> bool {
        match post {
            Post::Message(_, message) | Post::Event(_, message) => self.may_want(&message.topic, now),
            Post::Gap(_) => true,
        }
    }

    pub(super) fn may_want(&mut self, channel: &Topic, now: Instant) -> bool {
        let matches = |pattern: &Bytes| {
            channel.kind == TopicKind::Channel && try_match(pattern, &channel.name) != Some(false)
        };
        let is_wanted = self.until.is_none_or(|until| now >= until)
            || self.topics.contains(channel)
            || self.patterns.iter().any(matches);
        if !is_wanted {
            self.filtered = Some(now);
        }
        is_wanted
    }

    /// Returns whether it is time to request the topics, and if so records that a request is pending.
    pub(super) fn begin_asking(&mut self, now: Instant) -> bool {
        let is_due = self.ask_after.is_none_or(|after| now >= after);
        if is_due {
            self.asked = Some(now);
            self.ask_after = Some(now + ASK_PAUSE);
        }
        is_due
    }

    pub(super) fn learn(&mut self, topics: Vec<Topic>) {
        let Some(asked) = self.asked.take() else { return };
        self.ask_after = Some(asked + ASK_PAUSE + TOPIC_PAUSE.mul_f64(topics.len() as f64));
        // The lease ends a little early here, because this clock may be slower than that of the other front end.
        self.until = Some(asked + LEASE - LEASE / 16);
        let patterns = topics.iter().filter(|topic| topic.kind == TopicKind::Pattern);
        self.patterns = patterns.map(|pattern| pattern.name.clone()).collect();
        self.topics = topics.into_iter().collect();
    }

    pub(super) fn forget(&mut self) {
        *self = Self { ask_after: self.ask_after, filtered: self.filtered, ..Self::default() };
    }
}

impl Told {
    /// Assumes that the other front end may hold a lease from before `now`, for any version.
    pub(super) fn unknown(now: Instant) -> Self {
        Self { version: 0, until: Some(now + LEASE), answers: 0 }
    }

    /// Notes an answer with the topics of `version`, or of a later one.
    pub(super) fn answer(&mut self, version: u64, now: Instant) {
        // The other front end may keep filtering by an older answer, whose lease has not ended.
        let version = if self.is_before(version, now) { self.version } else { version };
        *self = Self { version, until: Some(now + LEASE), answers: self.answers + 1 };
    }

    /// Whether the other front end may filter out a topic of `version`.
    pub(super) fn is_before(self, version: u64, now: Instant) -> bool {
        self.version < version && self.until.is_some_and(|until| now < until)
    }

    /// Records that the other front end has answered `Subscribed`, and so has dropped its filter. `before` and
    /// `version` are from when that was sent. It may have requested the topics again meanwhile, and then still holds a
    /// lease.
    pub(super) fn note_forgotten(&mut self, before: Self, version: u64) {
        self.version = version;
        let has_asked_again = self.answers != before.answers;
        if !has_asked_again {
            self.until = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_that_news_has_overtaken_filters_nothing() {
        let (mut interest, now) = (Interest::default(), Instant::now());
        let channel = Topic { kind: TopicKind::Channel, name: "news".into() };
        assert!(interest.begin_asking(now));
        interest.forget();
        interest.learn(Vec::new());
        assert!(interest.may_want(&channel, now));

        assert!(!interest.begin_asking(now) && interest.begin_asking(now + ASK_PAUSE));
        interest.learn(Vec::new());
        assert!(!interest.may_want(&channel, now + ASK_PAUSE));
        assert!(interest.may_want(&channel, now + ASK_PAUSE + LEASE));
    }

    #[test]
    fn a_front_end_that_asks_while_it_is_told_is_told_again() {
        let now = Instant::now();
        let mut told = Told::unknown(now);
        let before = told;
        told.answer(1, now);
        assert!(told.is_before(1, now), "it may still use the earlier answer");
        told.note_forgotten(before, 1);
        assert!(!told.is_before(1, now) && told.is_before(2, now));
        told.note_forgotten(told, 2);
        assert!(!told.is_before(3, now));
    }
}
