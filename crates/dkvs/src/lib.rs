//! The client library of DKVS, a leaderless, replicated, durable key-value store after Dynamo (DeCandia et al. 2007).
//!
//! Each request can choose how many servers store the key (`n`), and how many of them a read (`r`) or a write (`w`)
//! waits for. By default there are three replicas, and requests wait for a majority.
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
//! # Counters and locks
//! [Registers](register) are a second kind of key. They are linearizable, and need a majority of their owners:
//!
//! ```no_run
//! # async fn example(client: dkvs::Client) -> Result<(), dkvs::register::RegisterError> {
//! let visits = client.register(1, "visits").add(1).await?.result;
//! # Ok(())
//! # }
//! ```
//!
//! # Ranges
//! [Items](items) are quorum keys in the order of their sort keys, such as the orders of a customer:
//!
//! ```no_run
//! # async fn example(client: dkvs::Client) -> Result<(), dkvs::Error> {
//! let orders = client.items("customer:7");
//! orders.put("2026-03-01/1042", "3 apples").await?;
//! let of_march = orders.range().prefix("2026-03").page().await?.items;
//! # Ok(())
//! # }
//! ```
//!
//! # Waiting for a key
//! A [`Watch`] is a stream of a key's states, and a [`Lock`](register::Lock) queues its contenders. Neither polls:
//!
//! ```no_run
//! # async fn example(client: dkvs::Client) -> Result<(), dkvs::Error> {
//! let mut colors = client.watch("color");
//! while let Some(got) = colors.next().await {
//!     println!("{:?}", got?.latest());
//! }
//! # Ok(())
//! # }
//! ```
//!
//! # Read-modify-write
//! If two clients read a quorum key, change the value and write it back concurrently, the key keeps both
//! values as *siblings*, and the next get returns both. Merge them, apply your change, and put the result with the
//! *context* of that get. The put replaces only the values that the get returned, so no update is lost. For a set, the
//! merge is the union:
//!
//! ```no_run
//! # use std::collections::BTreeSet;
//! /// Adds a tag to a set of tags, which is stored as comma-separated text.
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
//! [`Got::value`] is for keys that should have one value: it fails with [`Siblings`] if there are more. [`Got::latest`]
//! picks the last write; writing back a change to it loses the other siblings.
//!
//! # Errors
//! Each variant of [`Error`] tells the caller what to do. A write has three outcomes: applied (`Ok`), certainly not
//! applied ([`Error::nothing_was_written`]), or *unknown* ([`Error::Unknown`]). An unknown write may take effect now,
//! later or never. Writing the same value again is always safe. [`Error::kind`] tells overload from other failures.
//!
//! # Many keys, and tests
//! [`Client::get_many`] reads a batch of keys, and [`Client::key_stream`] lists all keys. The crate `dkvs-testkit`
//! starts a cluster inside a test.
//!
//! # Failover and sloppy quorums
//! The client knows the ring and sends each request to an owner of the key. If that server does not answer, the client
//! fails over to the next one.
//!
//! By default a request needs answers from R or W of the key's N owners. With [`Put::sloppy`] and [`Get::sloppy`],
//! other servers may stand in for owners that are down. That guarantees less, so the result lists them separately
//! ([`Written::stand_ins`], [`Got::stand_ins`]).
//!
//! # Datacenters
//! In a cluster with [datacenters], a request waits only for the owners in the client's own datacenter. That is the
//! nearest one, unless you [choose another](Client::set_datacenter). Another [`Scope`] makes a request wait for the
//! other datacenters too:
//!
//! ```no_run
//! # async fn example(client: dkvs::Client) -> Result<(), dkvs::Error> {
//! client.put("password", "secret").scope(dkvs::Scope::Each).await?;
//! # Ok(())
//! # }
//! ```
//!
//! # Membership changes
//! Servers may join and leave while clients read and write. The client notices, fetches the new ring and retries the
//! operation. At least one server that it knows must remain. [`cluster`] has the commands that change membership.

// Read these first: they are the library as most programs use it.
mod client;
mod quorum_keys;
pub mod register;

// More ways to use keys.
pub mod items;
mod listing;
pub mod types;

// For operators.
mod admin;

pub use admin::health::{Health, HealthState, MemoryReport, MemorySource, ServerHealth};
pub use admin::inspect::{
    Entry, HintReport, KeyReport, Lag, Liveness, Operation, Page, Peer, RequestsReport, SiblingReport,
    SiblingState, Status,
};
pub use admin::{cluster, datacenters, machines};
pub use bytes::Bytes;
pub use client::Client;
#[doc(no_inline)]
pub use cluster::{ClusterStatus, Member};
pub use dkvs_auth::{Credential, Keys, Role};
pub use dkvs_core::causal::hlc::{Hlc, WallMs};
pub use dkvs_core::causal::version::Dot;
pub use dkvs_core::limits::EXPIRES_MAX;
pub use dkvs_core::numbering::Numbering;
pub use dkvs_core::quorum::Quorum;
pub use dkvs_core::quorum::scope::Scope;
pub use dkvs_core::ring::position::{Partition, Position};
pub use dkvs_core::ring::servers::{self, ServerIndex, ServerList, ServerName};
pub use dkvs_core::ring::{Node, Ring, RingId};
pub use dkvs_driver::ClientConfig;
pub use dkvs_driver::admin::request::ServerRef;
pub use dkvs_driver::error::{Error, ErrorKind, OwnerReport, QuorumKind, QuorumReport, Siblings, StandIn};
pub use dkvs_driver::failure_reason::FailureReason;
pub use dkvs_driver::into_bytes::IntoBytes;
pub use dkvs_driver::key_rules::check_key;
pub use dkvs_driver::listing::KeyPage;
pub use dkvs_driver::quorum_keys::context::{Context, ContextParseError};
pub use dkvs_driver::quorum_keys::got::{Got, Version};
pub use dkvs_driver::watch::{Cursor, CursorParseError, Watch};
pub use dkvs_metrics::Level;
pub use dkvs_net::{EndpointConfig, Socket};
pub use dkvs_proto::message::Durability;
pub use items::Items;
pub use quorum_keys::get::Get;
pub use quorum_keys::merging::{Edited, MergingKey};
pub use quorum_keys::put::{Put, TTL_MAX, Written};
pub use register::{Register, RegisterError};
