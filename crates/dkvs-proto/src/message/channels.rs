//! What Redis front ends ask each other about pub/sub, from protocol 20 on.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::wire;

/// A request about pub/sub. Unless it says otherwise, the answer has a count for each of its posts or topics.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChannelAsk {
    /// Delivers posts in this order, and counts the receivers of each. Executed at most once.
    Deliver(#[serde(with = "wire::list")] Vec<Post>),
    /// Like [`ChannelAsk::Deliver`], but for all front ends of the receiver's datacenter.
    Spread(#[serde(with = "wire::list")] Vec<Post>),
    /// Counts a team's subscribers of each topic.
    Subscribers(Team, #[serde(with = "wire::list")] Vec<Topic>),
    /// Counts the receivers that a team's message would have on each channel.
    Receivers(Team, #[serde(with = "wire::list")] Vec<Topic>),
    /// Lists a team's topics of one kind whose name matches the given one as a glob pattern.
    Topics(Team, Topic),
    /// Asks whether gaps wait for the caller, whose server the field names.
    Standing(#[serde(with = "wire::text")] String),
    /// The front end of the named server stops, and has delivered all its posts for the receiver.
    Farewell(#[serde(with = "wire::text")] String),
}

/// The clients that share channels. The number has the bits of their credentials' limit, as in a handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Team(pub u64);

impl Team {
    /// The clients without a limit. Keyspace events are their messages too.
    pub const UNLIMITED: Self = Self(0);
}

/// What a front end sends to the subscribers of another.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Post {
    /// A message, with the team of its publisher.
    Message(Team, Published),
    /// News of lost messages.
    Gap(Gap),
    /// A keyspace event. It is a message of the unlimited team.
    Event(EventSource, Published),
}

/// The writer that has published a keyspace event. Events keep their order only while that stays the same.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventSource {
    /// The Redis database, by the number that its channels have.
    pub db: u8,
    /// The version with which the writer's term has begun. A later term has a higher one.
    pub version: u64,
}

/// Says that messages are lost, so that their subscribers are disconnected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gap {
    /// The team of their publishers.
    pub team: Team,
    /// Their channel. In a prefix, the kind `Pattern` stands for both kinds of channels.
    pub channel: Topic,
    /// Whether the gap stands for all channels whose names begin with this one's.
    pub is_prefix: bool,
    /// The milliseconds since the last of them was published. A later subscription has missed nothing.
    pub age_ms: u64,
}

/// The answer to [`ChannelAsk::Standing`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Standing {
    /// The milliseconds since the front end has started. It knows of no earlier losses.
    pub age_ms: u64,
    /// Whether it has gaps that the caller has not acknowledged.
    pub has_gaps: bool,
}

/// A pub/sub message.
///
/// In `FrontEndAsk::Publish` and `FrontEndAsk::Spread`, one whose topic is a pattern is a *gap*: it says that
/// messages are lost on the channels that begin with its name. Its payload is the age of the last one in milliseconds,
/// as a big-endian `u64`. With the greatest age it concerns nobody, and its name is an encoded [`ChannelAsk`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Published {
    /// The message's channel.
    pub topic: Topic,
    /// Any bytes.
    #[serde(with = "wire::bytes")]
    pub payload: Bytes,
}

/// What a client can subscribe to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Topic {
    /// The namespace.
    pub kind: TopicKind,
    /// Any bytes.
    #[serde(with = "wire::bytes")]
    pub name: Bytes,
}

/// The namespaces of topics.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum TopicKind {
    /// `SUBSCRIBE` and `PUBLISH`.
    Channel,
    /// `PSUBSCRIBE`: the channels that match a glob pattern.
    Pattern,
    /// `SSUBSCRIBE` and `SPUBLISH`. No pattern matches these channels.
    Shard,
}
