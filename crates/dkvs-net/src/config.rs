//! The transport's limits and times.

use std::time::Duration;

use dkvs_proto::limits::{DATAGRAM_LEN_DEFAULT, DATAGRAM_LEN_MAX, DATAGRAM_LEN_MIN};

use dkvs_auth::Keys;

/// How an endpoint behaves. The defaults suit servers and clients in one data centre.
#[derive(Clone, Debug)]
pub struct EndpointConfig {
    /// The credential with which the port calls others, and the callers that it accepts. Without a secret,
    /// anybody who reaches a server's port can read and write everything.
    pub keys: Keys,
    /// Whether all keys follow from the seed, so that a simulation can be repeated. Such a port hides nothing,
    /// and can speak only with other simulated ports.
    pub is_simulated: bool,
    /// Longest datagram sent, in bytes. Longer messages take the stream lane. Datagrams of any length are
    /// received. Hosts behind a smaller MTU get shorter ones.
    pub datagram_len_max: usize,
    /// Calls waiting for their answers at one time; one more is refused as overloaded.
    pub calls_max: usize,
    /// Requests of clients being served at one time, and as many of other servers; one more is answered as
    /// overloaded.
    pub requests_max: usize,
    /// Has no effect.
    #[deprecated(note = "`calls_max` and `requests_max` limit waiting messages")]
    pub outbox_len_max: usize,
    /// Callers whose puts are remembered so that none is executed twice.
    pub sessions_max: usize,
    /// Streams served at one time. If all are taken, the one that has been silent longest gives way to a new
    /// one. A client uses 1/128 of this number for long puts to one server, at least 8, and as many for long gets. A
    /// server uses four times that. Raise it if long values travel far.
    pub streams_max: usize,
    /// Streams to others that are open at one time, idle ones included; at least 1. Further calls wait for one.
    pub outgoing_streams_max: usize,
    /// Bytes of other servers' long requests and answers held at one time; clients' may take a part of that.
    /// One more is answered as overloaded. A caller reads as many bytes of answers at one time.
    pub stream_bytes_max: usize,
    /// First wait before a request is sent again. It must exceed a usual answer's time, a disk's flush
    /// included.
    pub retransmit_min: Duration,
    /// Longest wait before a request is sent again; the waits double up to it.
    pub retransmit_max: Duration,
    /// How long a stream may stay without traffic.
    pub stream_idle_max: Duration,
}

impl Default for EndpointConfig {
    #[expect(deprecated, reason = "programs may still set the field")]
    fn default() -> Self {
        Self {
            keys: Keys::open(),
            is_simulated: false,
            datagram_len_max: DATAGRAM_LEN_DEFAULT,
            calls_max: 16_384,
            requests_max: 8_192,
            outbox_len_max: 65_536,
            sessions_max: 65_536,
            streams_max: 1_024,
            outgoing_streams_max: 1_024,
            stream_bytes_max: 512 << 20,
            retransmit_min: Duration::from_millis(25),
            retransmit_max: Duration::from_millis(200),
            stream_idle_max: Duration::from_secs(30),
        }
    }
}

/// A setting outside its range.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{name} is {value}; it must be {allowed}")]
pub struct ConfigError {
    /// The setting.
    pub name: &'static str,
    /// Its value.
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
