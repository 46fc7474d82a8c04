//! What the Redis front ends of different servers ask each other: pub/sub, their addresses for Sentinel clients,
//! their long steps, and the writes that clients have abandoned.
//!
//! A server only hands these to the front end of its process. They need protocol 2, and do not depend on the ring.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::activity::FrontEndActivity;
use crate::wire;

/// A request to the front end of a server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FrontEndAsk {
    /// Where do clients reach it?
    Address,
    /// Delivers messages in this order, and counts the receivers of each. Executed at most once.
    Publish(#[serde(with = "wire::list")] Vec<Published>),
    /// Counts the subscribers of each topic.
    Subscribers(#[serde(with = "wire::list")] Vec<Topic>),
    /// Lists the topics of one kind that have a subscriber, and whose name matches the given one as a glob pattern.
    Topics(Topic),
    /// Asks for all topics that have a subscriber, and for [`FrontEndAsk::Subscribed`] if one is added within a minute.
    /// It names the caller's server, and needs protocol 4. An empty list of counts declines.
    Interest(#[serde(with = "wire::text")] String),
    /// The front end of the named server has a new topic, so its answer to [`FrontEndAsk::Interest`] no longer holds.
    Subscribed(#[serde(with = "wire::text")] String),
    /// [`FrontEndAsk::Publish`] for all front ends of the receiver's datacenter.
    Spread(#[serde(with = "wire::list")] Vec<Published>),
    /// Asks for its slowest commands and busiest keys. Its own server asks this. Needs protocol 16.
    Activity,
    /// Asks for its long steps. Needs protocol 18.
    LongSteps,
    /// Ends the script with this [id](LongStepReport::id), unless its commit has begun. Needs protocol 18.
    KillScript(u64),
    /// Tells of writes whose clients have timed out, so that it recognizes their resends. Needs protocol 18.
    Abandoned(#[serde(with = "wire::list")] Vec<AbandonedWrite>),
}

impl FrontEndAsk {
    /// Whether it carries messages.
    #[must_use]
    pub fn is_publish(&self) -> bool {
        matches!(self, Self::Publish(_) | Self::Spread(_))
    }
}

/// A front end's answer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FrontEndAnswer {
    /// The server has no Redis front end. To [`FrontEndAsk::Address`] also: the server is unfit for clients.
    Absent,
    /// To [`FrontEndAsk::Address`].
    Address {
        /// A name or an IP address. Empty for the host in the server's name.
        #[serde(with = "wire::text")]
        host: String,
        /// The TCP port.
        port: u16,
    },
    /// A number for each message or topic of the request.
    Counts(#[serde(with = "wire::list")] Vec<u32>),
    /// To [`FrontEndAsk::Topics`] and [`FrontEndAsk::Interest`].
    Topics(#[serde(with = "wire::list")] Vec<Topic>),
    /// To [`FrontEndAsk::Activity`].
    Activity(Box<FrontEndActivity>),
    /// To [`FrontEndAsk::LongSteps`].
    LongSteps(#[serde(with = "wire::list")] Vec<LongStepReport>),
    /// To [`FrontEndAsk::KillScript`]: whether the script is now sure to have no effect.
    Killed(bool),
}

/// A script or transaction that holds up its key or bundle.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LongStepReport {
    /// Its number at its front end.
    pub id: u64,
    /// The database of its key or bundle.
    pub db: u8,
    /// The time since it became long.
    pub age_ms: u64,
    /// The SHA-1 of its script, or empty if it has none.
    #[serde(with = "wire::text")]
    pub script: String,
    /// Whether it may change keys.
    pub may_write: bool,
}

impl LongStepReport {
    /// From this age on a step is worth an operator's attention. Redis calls a script busy after the same time.
    const OVERDUE_MS: u64 = 5_000;

    /// Whether `SCRIPT KILL` can end it.
    #[must_use]
    pub fn is_script(&self) -> bool {
        !self.script.is_empty()
    }

    /// Whether its server's health names it.
    #[must_use]
    pub fn is_overdue(&self) -> bool {
        self.age_ms >= Self::OVERDUE_MS
    }
}

/// News of a write whose client has timed out and closed its connection.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AbandonedWrite {
    /// A hash of its database and words, and of those of the writes that came with it.
    pub fingerprint: u64,
    /// What has happened.
    pub event: AbandonedEvent,
}

/// What happens to an abandoned write.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AbandonedEvent {
    /// Its client has timed out, on the first copy or on a resend.
    TimedOut,
    /// The first copy still waits.
    Waits,
    /// The first copy has run.
    Done,
    /// The first copy has met an outage.
    Failed,
}

/// A message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Published {
    /// Its channel.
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
