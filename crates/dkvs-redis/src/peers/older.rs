//! Pub/sub while a cluster is upgraded to protocol 20.
//!
//! An older front end knows no teams, so it gets only the messages and questions of the unlimited team in their old
//! form. All else travels in an *envelope*: a gap of the greatest age, which no client can send, and which an older
//! front end ignores. So a team's clients hear each other at the upgraded servers, and nobody hears them at the others.

use bytes::Bytes;
use dkvs_core::membership::features::{CHANNEL_SCOPES_PROTOCOL, Features};
use dkvs_proto::codec;
use dkvs_proto::message::channels::{ChannelAsk, Gap, Post, Team};
use dkvs_proto::message::front_end::{FrontEndAsk, Published, Topic, TopicKind};

const ENVELOPE_AGE: [u8; 8] = u64::MAX.to_be_bytes();

/// The request in a form that all servers of the cluster know.
pub(super) fn in_protocol(features: Features, ask: ChannelAsk) -> FrontEndAsk {
    if features.speaks(CHANNEL_SCOPES_PROTOCOL) {
        return FrontEndAsk::Channels(ask);
    }
    let old_messages = |posts: Vec<Post>| posts.into_iter().map(old_message).collect();
    match ask {
        ChannelAsk::Deliver(posts) => FrontEndAsk::Publish(old_messages(posts)),
        ChannelAsk::Spread(posts) => FrontEndAsk::Spread(old_messages(posts)),
        ChannelAsk::Subscribers(Team::UNLIMITED, topics) => FrontEndAsk::Subscribers(topics),
        ChannelAsk::Topics(Team::UNLIMITED, pattern) => FrontEndAsk::Topics(pattern),
        ChannelAsk::Subscribers(..)
        | ChannelAsk::Topics(..)
        | ChannelAsk::Receivers(..)
        | ChannelAsk::Standing(_)
        | ChannelAsk::Farewell(_) => FrontEndAsk::Publish(vec![enclose(&ask)]),
    }
}

/// The request for which a [`FrontEndAsk::Publish`] stands.
pub(crate) fn published(messages: Vec<Published>) -> ChannelAsk {
    let enclosed = if let [message] = &messages[..] { open(message) } else { None };
    enclosed.unwrap_or_else(|| ChannelAsk::Deliver(posts(messages)))
}

pub(crate) fn posts(messages: Vec<Published>) -> Vec<Post> {
    messages.into_iter().map(post).collect()
}

fn old_message(post: Post) -> Published {
    match post {
        Post::Message(Team::UNLIMITED, message) | Post::Event(_, message) => message,
        Post::Gap(Gap { team: Team::UNLIMITED, channel, age_ms, .. }) => {
            old_gap(channel.name, age_ms.to_be_bytes())
        }
        Post::Message(..) | Post::Gap(_) => enclose(&ChannelAsk::Deliver(vec![post])),
    }
}

fn post(message: Published) -> Post {
    if message.topic.kind != TopicKind::Pattern {
        return Post::Message(Team::UNLIMITED, message);
    }
    if let Some(ChannelAsk::Deliver(mut posts)) = open(&message)
        && let Some(post) = posts.pop()
    {
        return post;
    }
    let age_ms = message.payload[..].try_into().map_or(0, u64::from_be_bytes);
    Post::Gap(Gap { team: Team::UNLIMITED, channel: message.topic, is_prefix: true, age_ms })
}

fn old_gap(prefix: Bytes, age: [u8; 8]) -> Published {
    Published {
        topic: Topic { kind: TopicKind::Pattern, name: prefix },
        payload: Bytes::copy_from_slice(&age),
    }
}

fn enclose(ask: &ChannelAsk) -> Published {
    old_gap(codec::to_vec(ask).into(), ENVELOPE_AGE)
}

fn open(message: &Published) -> Option<ChannelAsk> {
    let is_envelope = message.topic.kind == TopicKind::Pattern && message.payload == ENVELOPE_AGE[..];
    is_envelope.then(|| codec::decode(&message.topic.name).ok())?
}
