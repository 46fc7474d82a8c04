//! A [`Gap`] says that messages are lost, so that their subscribers are disconnected. A client of Redis has no other
//! way to learn that it has missed a message.
//!
//! A gap travels to other servers like a message, so it takes the route of those that it stands for.

use std::collections::BTreeMap;

use bytes::Bytes;
use dkvs_commands::glob;
use dkvs_proto::message::channels::{Gap, Post, Team};
use dkvs_proto::message::front_end::{Topic, TopicKind};
use tokio::time::Instant;

use super::{ENTRY_LEN, millis, try_match};

/// A channel with a longer name is remembered by its prefix.
const NAME_LEN_MAX: usize = 1_024;

/// The channels of the messages that may not have reached one other server.
///
/// Invariant: no entry lies under a prefix of its team and kind.
pub(crate) struct Losses {
    channels: BTreeMap<(Team, Topic), Loss>,
    len: usize,
    /// Beyond so many bytes, similar channels are merged into prefixes.
    len_max: usize,
}

#[derive(Clone, Copy)]
struct Loss {
    is_prefix: bool,
    /// None of its messages was published after this time.
    published: Instant,
}

/// Whether a subscription may have missed a message of the gap, if it hears the gap's team.
pub(super) fn concerns(gap: &Gap, kind: TopicKind, name: &[u8]) -> bool {
    let lost = &gap.channel;
    match (kind, gap.is_prefix) {
        (TopicKind::Pattern, _) if lost.kind == TopicKind::Shard => false,
        (TopicKind::Pattern, false) => try_match(name, &lost.name) != Some(false),
        (TopicKind::Channel | TopicKind::Shard, false) => kind == lost.kind && lost.name == name,
        (_, true) => {
            (kind == TopicKind::Pattern || lost.kind == TopicKind::Pattern || kind == lost.kind)
                && may_begin_with(kind, name, &lost.name)
        }
    }
}

/// Whether a subscription may have a channel with this prefix. A pattern is compared only up to its first wildcard.
pub(super) fn may_begin_with(kind: TopicKind, name: &[u8], prefix: &[u8]) -> bool {
    if kind != TopicKind::Pattern {
        return name.starts_with(prefix);
    }
    let head = name.iter().take_while(|byte| glob::is_plain(&[**byte]));
    head.zip(prefix).all(|(one, other)| one == other)
}

impl Losses {
    pub(crate) fn new(len_max: usize) -> Self {
        Self { channels: BTreeMap::new(), len: 0, len_max }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.channels.is_empty()
    }

    /// Records the loss of a gap, or of a message.
    pub(crate) fn add(&mut self, gap: &Gap, published: Instant) {
        let name = Bytes::copy_from_slice(&gap.channel.name[..gap.channel.name.len().min(NAME_LEN_MAX)]);
        let is_prefix = gap.is_prefix || name.len() < gap.channel.name.len();
        self.insert((gap.team, Topic { kind: gap.channel.kind, name }), Loss { is_prefix, published });
        if self.len > self.len_max {
            self.merge_similar();
        }
    }

    /// Takes gaps until they have `len` bytes.
    pub(crate) fn take_gaps(&mut self, len: usize) -> Vec<Gap> {
        let mut gaps = Vec::new();
        let left_len = self.len.saturating_sub(len);
        while self.len > left_len
            && let Some(((team, channel), loss)) = self.channels.pop_first()
        {
            self.len -= ENTRY_LEN + channel.name.len();
            gaps.push(Gap {
                team,
                channel,
                is_prefix: loss.is_prefix,
                age_ms: millis(loss.published.elapsed()),
            });
        }
        gaps
    }

    fn insert(&mut self, key: (Team, Topic), mut loss: Loss) {
        while loss.is_prefix
            && let Some((next, covered)) = self.channels.range(&key..).next()
            && begins_with(next, &key)
        {
            loss.published = loss.published.max(covered.published);
            self.len -= ENTRY_LEN + next.1.name.len();
            self.channels.remove(&next.clone());
        }
        match self.channels.range_mut(..=&key).next_back() {
            Some((before, known)) if *before == key || known.is_prefix && begins_with(&key, before) => {
                known.published = known.published.max(loss.published);
            }
            Some(_) | None => {
                self.len += ENTRY_LEN + key.1.name.len();
                self.channels.insert(key, loss);
            }
        }
    }

    /// Merges the more similar half of the neighbors, so that a flood of keyspace events concerns no other subscriber.
    fn merge_similar(&mut self) {
        let neighbors = self.channels.iter().zip(self.channels.keys().skip(1));
        let mut prefixes = Vec::from_iter(neighbors.filter_map(|((one, loss), next)| {
            let name = Bytes::copy_from_slice(&one.1.name[..shared_len(one, next)?]);
            Some(((one.0, Topic { kind: one.1.kind, name }), Loss { is_prefix: true, ..*loss }))
        }));
        prefixes.sort_by_key(|((_, prefix), _)| prefix.name.len());
        for (prefix, loss) in prefixes.split_off(prefixes.len() / 2) {
            self.insert(prefix, loss);
        }
    }
}

/// The gap that a post leaves if it is lost now.
pub(crate) fn gap_of(post: &Post) -> Gap {
    match post {
        Post::Message(team, message) => {
            Gap { team: *team, channel: message.topic.clone(), is_prefix: false, age_ms: 0 }
        }
        Post::Event(_, event) => {
            Gap { team: Team::UNLIMITED, channel: event.topic.clone(), is_prefix: false, age_ms: 0 }
        }
        Post::Gap(gap) => gap.clone(),
    }
}

/// The length of the prefix that two channels share. `None` if they differ in team or kind.
fn shared_len((team, one): &(Team, Topic), (other_team, other): &(Team, Topic)) -> Option<usize> {
    let len = one.name.iter().zip(&other.name).take_while(|(one, other)| one == other).count();
    (team == other_team && one.kind == other.kind).then_some(len)
}

fn begins_with(channel: &(Team, Topic), prefix: &(Team, Topic)) -> bool {
    shared_len(channel, prefix) == Some(prefix.1.name.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_of_losses_stays_within_its_limit_and_concerns_no_other_channel() {
        const LEN_MAX: usize = 4_096;
        let events = (0..1_000).map(|key| format!("__keyspace@0__:{key}"));
        let names = Vec::from_iter(["user:1".into()].into_iter().chain(events));
        let mut losses = Losses::new(LEN_MAX);
        for name in &names {
            let channel = Topic { kind: TopicKind::Channel, name: name.clone().into() };
            losses.add(&Gap { team: Team::UNLIMITED, channel, is_prefix: false, age_ms: 0 }, Instant::now());
            assert!(losses.len <= LEN_MAX);
        }
        let gaps = losses.take_gaps(LEN_MAX);
        let is_concerned =
            |name: &str| gaps.iter().any(|gap| concerns(gap, TopicKind::Channel, name.as_bytes()));
        assert!(losses.is_empty() && names.iter().all(|name| is_concerned(name)));
        assert!(!is_concerned("user:10") && !is_concerned("__keyspace@1__:1"));
    }
}
