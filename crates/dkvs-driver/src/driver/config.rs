//! The settings of a client.

use std::time::Duration;

use dkvs_core::limits::VALUE_LEN_MAX_DEFAULT;
use dkvs_net::EndpointConfig;

pub(crate) const TIMEOUT_DEFAULT: Duration = Duration::from_secs(1);

/// Settings of a client. All have defaults.
#[derive(Clone, Debug)]
pub struct ClientConfig {
    /// N, the replicas of each key. `None` means the cluster's N.
    pub n: Option<usize>,
    /// R, the replicas that a read waits for. `None` means the cluster's R, by default a majority of `n`.
    pub r: Option<usize>,
    /// W, the replicas that a write waits for. `None` means the cluster's W, by default a majority of `n`.
    pub w: Option<usize>,
    /// Whether other servers may stand in for owners that are down. `None` means the cluster's setting once the client
    /// has fetched the ring from a server, and `false` before that.
    pub sloppy: Option<bool>,
    /// The timeout of an operation, including all retries. The default of one second adapts to the network: it grows to
    /// eight round trips to the farthest server that the client has called. Any other value is used unchanged.
    pub timeout: Duration,
    /// The client fails over to the next server after this much silence, or a quarter of the timeout if that is less. A
    /// far server gets two and a half round trips, if that is more.
    ///
    /// If a coordinator has to wait for other datacenters, the limit is raised above that quarter so that one
    /// retransmission fits.
    pub silence_max: Duration,
    /// The maximum of writes in flight, and separately of reads. Further operations queue in the client for up to half
    /// their timeout, and then fail without any effect. The client sends fewer while servers report that they are busy.
    /// Raise it on links with high latency.
    pub operations_max: usize,
    /// Longest value that the client sends, in bytes. The servers have a limit of their own.
    pub value_len_max: usize,
    /// Transport settings.
    pub endpoint: EndpointConfig,
    /// The seed of all random numbers; `None` takes one from the operating system. Two clients must never share a seed,
    /// because servers could confuse their operations.
    pub seed: Option<u64>,
}

impl Default for ClientConfig {
    fn default() -> Self {
        Self {
            n: None,
            r: None,
            w: None,
            sloppy: None,
            timeout: TIMEOUT_DEFAULT,
            silence_max: Duration::from_millis(250),
            operations_max: 512,
            value_len_max: VALUE_LEN_MAX_DEFAULT,
            endpoint: EndpointConfig::default(),
            seed: None,
        }
    }
}
