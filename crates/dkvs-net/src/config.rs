//! The transport's limits and timeouts.

use std::time::Duration;

use dkvs_auth::Keys;
use dkvs_proto::limits::{DATAGRAM_LEN_DEFAULT, DATAGRAM_LEN_MAX, DATAGRAM_LEN_MIN};

/// The least budget for clients' long messages, unless `stream_bytes_max` itself is lower. It fits four values of the
/// default maximum length.
const CLIENT_STREAM_BYTES_MIN: usize = 32 << 20;

/// An endpoint's settings. The defaults suit servers and clients in one data centre.
#[derive(Clone, Debug)]
pub struct EndpointConfig {
    /// The credential for outgoing calls, and the callers to accept. Without a secret, anyone who can reach a server's
    /// port can read and write everything.
    pub keys: Keys,
    /// Derives all keys from the seed, so that a simulation is reproducible. Such an endpoint is insecure, and can talk
    /// only to other simulated endpoints.
    pub is_simulated: bool,
    /// Longest datagram sent, in bytes. Longer messages go by TCP, and hosts behind a smaller MTU get shorter
    /// datagrams. Datagrams of any length are received.
    pub datagram_len_max: usize,
    /// The most calls in flight. A further call fails with [`CallError::Full`](crate::CallError::Full).
    pub calls_max: usize,
    /// The most client requests in progress. The same limit applies separately to the requests of other servers. A
    /// further request is answered as overloaded.
    pub requests_max: usize,
    /// The most callers whose puts are remembered for deduplication.
    pub sessions_max: usize,
    /// Inbound TCP connections. At the limit, a new one evicts the one that has been silent longest. Messages of up to
    /// 320 KiB share one connection to each server. For longer puts a client opens up to 1/128 of this number to each
    /// server, but at least 8, and as many for longer gets. A server opens four times that.
    pub streams_max: usize,
    /// Outbound TCP connections, idle ones included; at least 1. Further calls wait for one.
    pub outgoing_streams_max: usize,
    /// Bytes buffered for other servers' requests and answers by TCP. Clients get a separate budget: an eighth of this
    /// number, but at least the lesser of this number and 32 MiB. A request over budget is answered as overloaded. Also
    /// limits the bytes of answers that a caller reads at once.
    pub stream_bytes_max: usize,
    /// The least retransmission timeout. Above it, the timeout follows the round trips measured to each peer.
    pub retransmit_min: Duration,
    /// The retransmission timeout doubles up to this.
    pub retransmit_max: Duration,
    /// The idle timeout of an inbound TCP connection.
    pub stream_idle_max: Duration,
    /// When a caller replaces a TCP connection, and so its keys. Only tests change this.
    #[doc(hidden)]
    pub stream_key_limits: KeyLimits,
}

/// How long, and for how many bytes, a connection may use one pair of keys.
#[derive(Clone, Copy, Debug)]
pub struct KeyLimits {
    /// The longest time. Calls that are in flight at that age get another third of it to finish.
    pub age_max: Duration,
    /// The most bytes, in both directions together. TLS 1.3 allows a key of AES-GCM about 360 GB.
    pub bytes_max: u64,
}

impl Default for EndpointConfig {
    fn default() -> Self {
        Self {
            keys: Keys::open(),
            is_simulated: false,
            datagram_len_max: DATAGRAM_LEN_DEFAULT,
            calls_max: 16_384,
            requests_max: 8_192,
            sessions_max: 65_536,
            streams_max: 1_024,
            outgoing_streams_max: 1_024,
            stream_bytes_max: 512 << 20,
            retransmit_min: Duration::from_millis(25),
            retransmit_max: Duration::from_millis(200),
            stream_idle_max: Duration::from_secs(30),
            stream_key_limits: KeyLimits { age_max: Duration::from_secs(45), bytes_max: 64 << 30 },
        }
    }
}

/// A setting outside its range.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{name} is {value}; it must be {allowed}")]
pub struct ConfigError {
    /// The setting.
    pub name: &'static str,
    /// The setting's value.
    pub value: String,
    /// The values that it may have.
    pub allowed: String,
}

impl EndpointConfig {
    /// Checks the settings against each other and the protocol.
    ///
    /// # Errors
    /// [`ConfigError`] names the first setting that cannot work.
    pub fn validated(self) -> Result<Self, ConfigError> {
        if !(DATAGRAM_LEN_MIN..=DATAGRAM_LEN_MAX).contains(&self.datagram_len_max) {
            return Err(ConfigError {
                name: "datagram_len_max",
                value: self.datagram_len_max.to_string(),
                allowed: format!("from {DATAGRAM_LEN_MIN} to {DATAGRAM_LEN_MAX} bytes"),
            });
        }
        if self.retransmit_min.is_zero() || self.retransmit_max < self.retransmit_min {
            return Err(ConfigError {
                name: "retransmit_min_ms",
                value: self.retransmit_min.as_millis().to_string(),
                allowed: format!("from 1 to retransmit_max_ms ({})", self.retransmit_max.as_millis()),
            });
        }
        Ok(self)
    }
}

/// The budget for the long requests and answers of clients. It is an eighth of the budget for servers, because the
/// coordinator holds copies of each long request while it calls the replicas. A lower bound lets even a small budget
/// fit a few long values.
pub(crate) fn client_stream_bytes(stream_bytes_max: usize) -> usize {
    (stream_bytes_max / 8).max(stream_bytes_max.min(CLIENT_STREAM_BYTES_MIN))
}

/// The `stream_bytes_max` at which the three budgets, for servers, for answers and for clients, add up to `bytes`.
#[must_use]
pub fn stream_bytes_within(bytes: usize) -> usize {
    // With a result `x`, the budgets add up to `3x` while `x` is below 32 MiB, then to `2x` + 32 MiB, and to `17x / 8`
    // once the clients' eighth exceeds 32 MiB. The three terms solve these cases.
    let beside_clients = bytes.saturating_sub(CLIENT_STREAM_BYTES_MIN) / 2;
    beside_clients.max(bytes / 3).min(bytes / 17 * 8)
}
