//! Reports of a server's slowest commands and busiest keys.

use bytes::Bytes;
use dkvs_core::causal::hlc::WallMs;
use serde::{Deserialize, Serialize};

use crate::wire;

/// A server's recent activity.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ActivityReport {
    /// The keys with the most requests at this server and at its HTTP front end.
    #[serde(with = "wire::list")]
    pub busiest: Vec<KeyTraffic>,
    /// The activity of the server's Redis front end; `None` if it has none.
    pub front_end: Option<FrontEndActivity>,
}

/// A Redis front end's recent activity.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FrontEndActivity {
    /// The name of the first server in the front end's process, or empty. The servers of a process share one front end.
    #[serde(with = "wire::text")]
    pub server: String,
    /// The slowest of the recent entries in its slow log.
    #[serde(with = "wire::list")]
    pub slowest: Vec<SlowCommand>,
    /// The keys that the most commands have named.
    #[serde(with = "wire::list")]
    pub busiest: Vec<KeyTraffic>,
}

/// An entry of the slow log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlowCommand {
    /// When the command ended.
    pub time_ms: WallMs,
    /// How long the command took, in microseconds.
    pub duration_us: u64,
    /// The database that the command's client had selected.
    pub db: u8,
    /// The command's name and arguments, shortened and without secrets.
    #[serde(with = "wire::keys")]
    pub words: Vec<Bytes>,
    /// The first line of text in the script that the command ran, or empty.
    #[serde(with = "wire::bytes")]
    pub script: Bytes,
    /// The client's IP address and port.
    #[serde(with = "wire::text")]
    pub client: String,
    /// The name that the client has given itself, or empty.
    #[serde(with = "wire::bytes")]
    pub client_name: Bytes,
}

/// The estimated rates of one key, each per minute.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyTraffic {
    /// The key's namespace.
    pub space: KeySpace,
    /// The key, or the start of a long one.
    #[serde(with = "wire::bytes")]
    pub key: Bytes,
    /// The hash of the whole key, if `key` was truncated. It distinguishes keys with the same start.
    pub cut_hash: Option<u64>,
    /// Redis commands and HTTP requests that named the key.
    pub commands: u64,
    /// Native requests that read the key's value, including those of front ends.
    pub reads: u64,
    /// Native requests that wrote the key, including those of front ends.
    pub writes: u64,
}

/// The namespaces of keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum KeySpace {
    /// Quorum keys.
    Keys,
    /// The partition keys of items.
    Items,
    /// The registers of a namespace, or the keys of a bundle. Servers report their stored number.
    Database(u8),
}
