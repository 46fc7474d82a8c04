//! The settings of a client.

use std::time::Duration;

use dkvs_core::limits::VALUE_LEN_MAX_DEFAULT;
use dkvs_net::EndpointConfig;

/// Settings of a client. All have defaults.
#[derive(Clone, Debug)]
pub struct ClientConfig {
    /// Copies of each key. `None` means the cluster's N.
    pub n: Option<usize>,
    /// Copies that a read waits for. `None` means the cluster's R, which by default is a majority of `n`.
    pub r: Option<usize>,
    /// Copies that a write waits for. `None` means the cluster's W, which by default is a majority of `n`.
    pub w: Option<usize>,
    /// Whether other servers may stand in for owners that are down. `None` means the cluster's setting if a
    /// server has told the client the ring, and no otherwise.
    pub sloppy: Option<bool>,
    /// Longest time of an operation, with all retries.
    pub timeout: Duration,
    /// After this silence, or a quarter of the timeout, the client asks the next server. A server must begin
    /// a put within this time. So raise it if the network's round trip takes nearly as long.
    pub silence_max: Duration,
    /// Writes that are at the servers at one time, and as many reads. Further ones wait in the client for up to half
    /// of their timeout, and then fail without any effect. The client sends fewer while servers say that they are busy.
    /// Raise it if the servers are far away.
    pub operations_max: usize,
    /// Longest value that the client sends, in bytes. The servers have a limit of their own.
    pub value_len_max: usize,
    /// The transport.
    pub endpoint: EndpointConfig,
    /// The seed of all random numbers; `None` for one from the operating system. Two clients must never have
    /// the same seed, because servers could confuse their operations.
    pub seed: Option<u64>,
}

impl Default for ClientConfig {
    fn default() -> Self {
        Self {
            n: None,
            r: None,
            w: None,
            sloppy: None,
            timeout: Duration::from_secs(1),
            silence_max: Duration::from_millis(250),
            operations_max: 512,
            value_len_max: VALUE_LEN_MAX_DEFAULT,
            endpoint: EndpointConfig::default(),
            seed: None,
        }
    }
}
