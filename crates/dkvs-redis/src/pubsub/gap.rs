//! A *gap* says that messages are lost, so that their subscribers are disconnected. A client of Redis has no other way
//! to learn that it has missed a message.
//!
//! A gap travels to other servers as a message, so it takes the route of those that it stands for. Its topic is of the
//! kind `Pattern`, on which nobody can publish.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use dkvs_commands::glob;
use dkvs_proto::message::front_end::{Published, Topic, TopicKind};
use tokio::time::Instant;

/// The limits of [`Losses`]. Beyond them it stands for more channels than have lost a message.
const PREFIXES_MAX: usize = 64;
const PREFIX_LEN_MAX: usize = 256;

pub(crate) struct Gap {
    /// The channels of the lost messages begin with this.
    pub(crate) prefix: Bytes,
    /// The time since the last of them was published. A client that has subscribed since then has missed nothing.
    pub(crate) age: Duration,
}

/// The channels of the messages that may not have reached one other server.
pub(crate) struct Losses {
    prefixes: BTreeSet<Bytes>,
    /// None of the messages was published after this time.
    published: Instant,
}

impl Gap {
    /// `None` for an ordinary message.
    pub(crate) fn of(message: &Published) -> Option<Self> {
        Self::is_topic(&message.topic).then(|| {
            let age_ms = message.payload[..].try_into().map_or(0, u64::from_be_bytes);
            Self { prefix: message.topic.name.clone(), age: Duration::from_millis(age_ms) }
        })
    }

    pub(crate) fn is_topic(topic: &Topic) -> bool {
        topic.kind == TopicKind::Pattern
    }

    pub(crate) fn into_message(self) -> Published {
        let age_ms = u64::try_from(self.age.as_millis()).unwrap_or(u64::MAX);
        let topic = Topic { kind: TopicKind::Pattern, name: self.prefix };
        Published { topic, payload: Bytes::copy_from_slice(&age_ms.to_be_bytes()) }
    }

    /// Whether a subscription may have missed a message. A pattern is compared only up to its first wildcard.
    pub(super) fn concerns(&self, kind: TopicKind, name: &[u8]) -> bool {
        if kind != TopicKind::Pattern {
            return name.starts_with(&self.prefix);
        }
        let head = name.iter().take_while(|byte| glob::is_plain(&[**byte]));
        head.zip(&self.prefix).all(|(one, other)| one == other)
    }
}

impl Losses {
    pub(crate) fn new() -> Self {
        Self { prefixes: BTreeSet::new(), published: Instant::now() }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.prefixes.is_empty()
    }

    pub(crate) fn add(&mut self, channel: &[u8], published: Instant) {
        self.published = published;
        if self.prefixes.iter().any(|prefix| channel.starts_with(prefix)) {
            return;
        }
        self.prefixes.insert(Bytes::copy_from_slice(&channel[..channel.len().min(PREFIX_LEN_MAX)]));
        if self.prefixes.len() <= PREFIXES_MAX {
            return;
        }
        // The most similar channels are merged, so that a flood of keyspace events concerns no other subscriber.
        let shared = |(one, next): (&Bytes, &Bytes)| {
            one.slice(..one.iter().zip(next).take_while(|(one, other)| one == other).count())
        };
        if let Some(longest) =
            self.prefixes.iter().zip(self.prefixes.iter().skip(1)).map(shared).max_by_key(Bytes::len)
        {
            self.prefixes.retain(|prefix| !prefix.starts_with(&longest));
            self.prefixes.insert(longest);
        }
    }

    pub(crate) fn take_gaps(&mut self) -> impl Iterator<Item = Gap> + use<> {
        let age = self.published.elapsed();
        std::mem::take(&mut self.prefixes).into_iter().map(move |prefix| Gap { prefix, age })
    }
}
