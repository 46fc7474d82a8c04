//! What the Redis front ends of different servers ask each other: pub/sub, their addresses for Sentinel clients,
//! their long steps and scripts, the databases in which departed clients have left writes behind, and the commands
//! that they relay to a bundle's writer.
//!
//! A server only passes these requests to the front end of its process. They do not depend on the ring.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::activity::FrontEndActivity;
use super::channels::{ChannelAsk, Standing};
pub use super::channels::{Published, Topic, TopicKind};
use super::relay::{RelayAnswer, RelayCall};
use crate::twins::twins;
use crate::wire;

/// A request to the front end of a server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub enum FrontEndAsk {
    /// Asks for the address at which clients reach the front end.
    Address,
    /// [`ChannelAsk::Deliver`] before protocol 20.
    Publish(#[serde(with = "wire::list")] Vec<Published>),
    /// [`ChannelAsk::Subscribers`] for the clients without a limit.
    Subscribers(#[serde(with = "wire::list")] Vec<Topic>),
    /// [`ChannelAsk::Topics`] for the clients without a limit.
    Topics(Topic),
    /// Asks for the topics of all teams. If the receiver gains a topic within a minute, it sends
    /// [`FrontEndAsk::Subscribed`] to the caller, whose server the field names. The receiver may decline, by answering
    /// with an empty list of counts.
    Interest(#[serde(with = "wire::text")] String),
    /// The front end of the named server has a new topic, so its answer to [`FrontEndAsk::Interest`] no longer holds.
    Subscribed(#[serde(with = "wire::text")] String),
    /// [`ChannelAsk::Spread`] before protocol 20.
    Spread(#[serde(with = "wire::list")] Vec<Published>),
    /// Asks for the front end's slowest commands and busiest keys. Only its own server sends this.
    Activity,
    /// Asks for the long steps that the front end is running.
    LongSteps,
    /// Ends the script with this [id](LongStepReport::id), unless its commit has begun.
    KillScript(u64),
    /// Tells where writes wait whose clients have timed out at the caller.
    HeldUp(HeldUpNotice),
    /// Transactions of a front end of protocol 19. They are [refused](ForwardOutcome::Refused), so it runs them itself.
    Forward(Box<ForwardedBatch>),
    /// A request about pub/sub. Needs protocol 20.
    Channels(ChannelAsk),
    /// Shares the cache of scripts. Needs protocol 20.
    Scripts {
        /// The caller's [last flush](KnownScripts::last_flush).
        last_flush: u64,
        /// What the caller wants.
        ask: ScriptsAsk,
    },
    /// A call to a bundle's writer. Executed at most once. Needs protocol 20.
    Relay(Box<RelayCall>),
}

twins! {
    FrontEndAsk,
    retired 10,
    reads {}
}

impl FrontEndAsk {
    /// Whether the request publishes messages.
    #[must_use]
    pub fn is_publish(&self) -> bool {
        matches!(
            self,
            Self::Publish(_)
                | Self::Spread(_)
                | Self::Channels(ChannelAsk::Deliver(_) | ChannelAsk::Spread(_))
        )
    }

    /// Whether the request may be executed twice without harm.
    #[must_use]
    pub fn is_idempotent(&self) -> bool {
        !self.is_publish() && !matches!(self, Self::Forward(_) | Self::Relay(_))
    }
}

/// A front end's answer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FrontEndAnswer {
    /// The server has no Redis front end. In answer to [`FrontEndAsk::Address`], it may also mean that the front end is
    /// unfit for clients.
    Absent,
    /// The answer to [`FrontEndAsk::Address`].
    Address {
        /// A name or an IP address. Empty for the host in the server's name.
        #[serde(with = "wire::text")]
        host: String,
        /// The TCP port.
        port: u16,
    },
    /// A number for each message or topic of the request.
    Counts(#[serde(with = "wire::list")] Vec<u32>),
    /// The answer to [`FrontEndAsk::Topics`] and [`FrontEndAsk::Interest`].
    Topics(#[serde(with = "wire::list")] Vec<Topic>),
    /// The answer to [`FrontEndAsk::Activity`].
    Activity(Box<FrontEndActivity>),
    /// The answer to [`FrontEndAsk::LongSteps`].
    LongSteps(#[serde(with = "wire::list")] Vec<LongStepReport>),
    /// The answer to [`FrontEndAsk::KillScript`]: whether the script is now sure to have no effect.
    Killed(bool),
    /// The answer to [`FrontEndAsk::Forward`].
    Forwarded(ForwardOutcome),
    /// The answer to [`ChannelAsk::Standing`].
    Standing(Standing),
    /// The answer to [`FrontEndAsk::Scripts`].
    Scripts(KnownScripts),
    /// The answer to [`FrontEndAsk::Relay`].
    Relayed(RelayAnswer),
}

/// A request about the cache of scripts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ScriptsAsk {
    /// Only tells the last flush.
    Flush,
    /// Adds the script with this source, unless the caller has missed a flush.
    Keep(#[serde(with = "wire::bytes")] Bytes),
    /// Asks for the script with this SHA-1, in hex digits.
    Find(#[serde(with = "wire::bytes")] Bytes),
    /// Asks for the next scripts after this SHA-1, in the order of their hashes. An answer without any ends the list.
    ListAfter(#[serde(with = "wire::bytes")] Bytes),
}

/// Some of a front end's scripts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownScripts {
    /// The number of the last `SCRIPT FLUSH` that the front end knows of, or 0. A later flush has a higher one.
    pub last_flush: u64,
    /// The sources that were asked for.
    #[serde(with = "wire::keys")]
    pub sources: Vec<Bytes>,
}

/// Transactions that a front end of protocol 19 asks another to run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForwardedBatch {
    /// The stored number of the bundle.
    pub db: u8,
    /// The batch's id.
    pub id: BatchId,
    /// The sources of the scripts, after [`ForwardOutcome::LacksScript`].
    #[serde(with = "wire::keys")]
    pub scripts: Vec<Bytes>,
    /// The encoded transactions, in their order.
    #[serde(with = "wire::keys")]
    pub transactions: Vec<Bytes>,
}

/// The id of a [`ForwardedBatch`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct BatchId {
    /// A random number that the sender draws when it starts.
    pub origin: u64,
    /// Counts the sender's batches for this bundle.
    pub number: u64,
}

/// What has become of a [`ForwardedBatch`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ForwardOutcome {
    /// Its first transactions have taken effect, and the others never will.
    Ran {
        /// The encoded results of those transactions.
        #[serde(with = "wire::bytes")]
        results: Bytes,
        /// Whether the receiver has lately run the transactions of another front end too, or its own.
        is_shared: bool,
    },
    /// Nothing was done, because the receiver does not know a script.
    LacksScript,
    /// Nothing was done, and the sender must run the transactions itself.
    Refused,
    /// Transactions may take effect now, later or never.
    Unknown,
}

/// A long step: a script or transaction that blocks other commands on its key or bundle.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LongStepReport {
    /// The step's id at its front end.
    pub id: u64,
    /// The database of its key or bundle.
    pub db: u8,
    /// The time since the step became long, in milliseconds.
    pub age_ms: u64,
    /// The SHA-1 of its script, or empty if it has none.
    #[serde(with = "wire::text")]
    pub script: String,
    /// Whether it may change keys.
    pub may_write: bool,
}

impl LongStepReport {
    /// The age at which a step deserves an operator's attention. Redis calls a script busy after the same time.
    const OVERDUE_MS: u64 = 5_000;

    /// Whether the step is a script, which `SCRIPT KILL` can end.
    #[must_use]
    pub fn is_script(&self) -> bool {
        !self.script.is_empty()
    }

    /// Whether the step is old enough to show in its server's health.
    #[must_use]
    pub fn is_overdue(&self) -> bool {
        self.age_ms >= Self::OVERDUE_MS
    }
}

/// The databases in which writes wait at one front end, although their clients have timed out and left. It replaces the
/// sender's earlier notices, and holds for three seconds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldUpNotice {
    /// A random number that the front end draws when it starts.
    pub sender: u64,
    /// Counts the sender's notices.
    pub number: u64,
    /// Empty once all such writes have ended.
    #[serde(with = "wire::list")]
    pub databases: Vec<HeldUpDatabase>,
}

/// A database in a [`HeldUpNotice`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldUpDatabase {
    /// The number that the clients had selected.
    pub db: u8,
    /// The time since the first of them has left, in milliseconds.
    pub age_ms: u64,
}
