//! The client of DKVS, a leaderless, replicated, durable key-value store.
//!
//! Every request can choose how many servers keep the key (`n`), and how many of them a read (`r`) or a write
//! (`w`) waits for. By default there are three copies, and requests wait for a majority.
//!
//! ```no_run
//! # async fn example() -> Result<(), dkvs::Error> {
//! let client = dkvs::Client::connect("127.0.0.1:1234").await?;
//!
//! client.put("color", "green").await?;
//! let got = client.get("color").await?;
//! assert_eq!(got.value()?, Some(&dkvs::Bytes::from("green")));
//!
//! // Survive the loss of two disks, and read from a single server.
//! client.put("color", "blue").n(3).w(3).await?;
//! let got = client.get("color").n(3).r(1).await?;
//! client.delete("color").await?;
//! # Ok(())
//! # }
//! ```
//!
//! # Read, change, write back
//! There are no locks. Two clients may read a key, change the value, and write it back at the same time. Then
//! the key keeps both values as *siblings*, and the next get returns them both. Merge them before you change
//! anything, and put the result with the *context* of that get: the put replaces the values that the get
//! returned, and no others. So no change is lost. For a set, the merge is the union:
//!
//! ```no_run
//! # use std::collections::BTreeSet;
//! /// Adds a tag to a set of tags, which is stored as text with commas.
//! async fn add(client: &dkvs::Client, tag: &str) -> Result<(), dkvs::Error> {
//!     let got = client.get("tags").await?;
//!     let siblings = got.siblings().iter().flatten();
//!     let mut tags: BTreeSet<&[u8]> = siblings.flat_map(|tags| tags.split(|&byte| byte == b',')).collect();
//!     tags.insert(tag.as_bytes());
//!     client.put("tags", Vec::from_iter(tags).join(&b',')).context(got.context()).await?;
//!     Ok(())
//! }
//! ```
//!
//! [`Got::value`] is for keys that should have one value: it returns an error, [`Siblings`], when there are
//! more. [`Got::latest`] takes the one that was written last; the others are lost if you write back a change
//! of it.
//!
//! # When something goes wrong
//! Each variant of [`Error`] tells the caller what to do. A write has three outcomes. It is done (`Ok`), or
//! certainly not done ([`Error::nothing_was_written`]), or *unknown* ([`Error::Unknown`]): then it may take
//! effect now, later or never. It is always safe to write the same value again. [`Error::kind`] tells overload
//! from other failures.
//!
//! # Many keys, and tests
//! [`Client::get_many`] reads a list of keys, and [`Client::key_stream`] lists all of them. The crate `dkvs-testkit` starts
//! a cluster inside a test.
//!
//! # Owners that are down
//! By default a request needs answers from R or W of a key's N owners. With [`Put::sloppy`] and
//! [`Get::sloppy`], other servers may stand in for owners that are down. The answer lists them separately
//! ([`Written::stand_ins`], [`Got::stand_ins`]), because it promises less.
//!
//! The client knows the ring, and sends each request to an owner of the key. If that server is silent, the
//! client asks the next one.
//!
//! # Servers that come and go
//! The servers of a cluster may change while clients read and write. A client notices this by itself, asks for the
//! new ring, and repeats the operation. It must know one server that is still there. [`cluster`] has commands that
//! change the servers.

mod client;
pub mod cluster;
mod config;
mod connect;
mod context;
mod error;
mod follow;
mod get;
mod got;
mod health;
mod inspect;
mod into_bytes;
mod keys;
mod put;
mod read;
mod snapshot;
pub mod types;
mod window;

pub use client::{Client, check_key};
pub use cluster::{ClusterStatus, Member};
pub use config::ClientConfig;
pub use context::{Context, ContextParseError};
pub use error::{Error, ErrorKind, OwnerReport, QuorumKind, QuorumReport, Siblings, StandIn};
pub use get::Get;
pub use got::{Got, Version};
pub use health::{Health, HealthState, ServerHealth};
pub use inspect::{
    Entry, HintReport, KeyReport, Liveness, Operation, Page, Peer, RequestsReport, ServerRef, SiblingReport,
    SiblingState, Status,
};
pub use into_bytes::IntoBytes;
pub use keys::KeyPage;
pub use put::{Put, TTL_MAX, Written};
// For the front ends. It is no part of the public API.
#[doc(hidden)]
pub use read::coalesce::{Batch, Coalescer};

pub use bytes::Bytes;
pub use dkvs_auth::{Credential, Keys, Role};
pub use dkvs_core::causal::hlc::{Hlc, WallMs};
pub use dkvs_core::causal::version::Dot;
pub use dkvs_core::limits::EXPIRES_MAX;
pub use dkvs_core::quorum::Quorum;
pub use dkvs_core::ring::position::{Partition, Position};
pub use dkvs_core::ring::servers::{self, ServerIndex, ServerList, ServerName};
pub use dkvs_core::ring::{Node, Ring, RingId};
pub use dkvs_metrics::Level;
pub use dkvs_net::{EndpointConfig, Socket};
pub use dkvs_proto::message::Durability;
