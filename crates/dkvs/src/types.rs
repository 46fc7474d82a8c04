//! Types that occur in this crate's signatures, and that few programs have to name.

pub use dkvs_auth::{Changes, CredentialError, KeyFileError, LineProblem, Secrets};
pub use dkvs_commands::{StreamError, TimedCommand};
pub use dkvs_core::causal::record::{Body, OpId, Record, Sibling, Write};
pub use dkvs_core::causal::version::{Actor, VersionVector};
pub use dkvs_core::item::ItemError;
pub use dkvs_core::membership::view::{ClusterSettings, DiskId, Wish};
pub use dkvs_core::merkle::EntryHash;
pub use dkvs_core::quorum::QuorumError;
pub use dkvs_core::quorum::scope::ScopeError;
pub use dkvs_core::ring::Placed;
pub use dkvs_core::ring::groups::{Acceptors, Group};
pub use dkvs_driver::into_bytes::{Borrowed, Owned};
pub use dkvs_net::addresses::{Addresses, Resolver};
pub use dkvs_net::config::ConfigError;
pub use dkvs_net::{Bound, Port};
pub use dkvs_proto::context::{ContextError, ContextKeys};
pub use dkvs_proto::message::view::{DiskReport, LayoutReport, NameReport, RingServer, ViewReport};
