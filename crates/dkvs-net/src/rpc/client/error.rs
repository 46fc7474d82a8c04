//! Why a call has no answer, and what that says about its effects.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use dkvs_proto::codec::CodecError;
use dkvs_proto::limits::BODY_LEN_MAX;

#[cfg(doc)]
use super::{CallOptions, Calling};

/// Why a call has no answer. The variants differ in the effects that the request may have had.
#[derive(Clone, Debug, thiserror::Error)]
pub enum CallError {
    /// This endpoint has too many calls in flight. Nothing was sent.
    #[error("too many requests are under way already")]
    Full,
    /// The server is overloaded, or the request's lease had expired. Nothing was done, unless `repeated`: then an
    /// earlier transmission may have been executed, for example before the server restarted.
    #[error("overloaded")]
    Overloaded {
        /// Whether the request was sent more than once, or was executed and only its long answer is missing.
        repeated: bool,
        /// Backpressure: the server asks for fewer concurrent requests.
        is_busy: bool,
    },
    /// The request is longer than any message may be. Nothing was sent.
    #[error("the request has {len} bytes; at most {BODY_LEN_MAX} can be sent")]
    TooLong {
        /// The request's length in bytes.
        len: usize,
    },
    /// The request was executed, but its answer needs TCP, and [`CallOptions::is_short_only`] is set.
    #[error("the answer does not fit a datagram")]
    LongAnswer,
    /// The server's name has no address yet. Nothing was done.
    #[error("{0}")]
    NoAddress(Arc<io::Error>),
    /// The server answers by UDP, but no TCP connection could be opened. Nothing was done, unless the request had been
    /// sent by UDP and only its answer needed TCP.
    #[error("answers by UDP but not by TCP port {port}: is a firewall in between?")]
    NoStream {
        /// The port that was tried.
        port: u16,
        /// Whether the request had been sent.
        was_sent: bool,
    },
    /// The server was silent, and the whole request was never sent. Nothing was done.
    #[error("it was silent for {} ms", .0.as_millis())]
    Absent(Duration),
    /// The endpoint was closed. The request may have been executed.
    #[error("the endpoint is closed")]
    Closed,
    /// The server was silent for [`CallOptions::silence`]. The request may have started, and may then still take
    /// effect. It will not start from now on, unless it is idempotent or [fenced](Calling::fenced), and the call had
    /// [failover](Calling::with_failover).
    #[error("it was silent for {} ms", .0.as_millis())]
    Silent(Duration),
    /// The server has restarted, and may have forwarded the request before. Another server may still start it.
    #[error("the server was restarted")]
    Restarted,
    /// No answer by the deadline. The request may have started, or may still start.
    #[error("timed out")]
    TimedOut,
    /// The connection broke. The request may have started, or may still start.
    #[error("closed the connection ({0})")]
    Broken(Arc<io::Error>),
    /// The connection broke, and no process listens there now. The request may have started, but will not from now on.
    #[error("closed the connection, and has ended")]
    Ended,
    /// The answer could not be read. The request may have been executed.
    #[error("the answer is malformed: {0}")]
    Malformed(CodecError),
}

impl CallError {
    /// Whether the request certainly had no effect and will have none.
    #[must_use]
    pub fn nothing_was_done(&self) -> bool {
        match self {
            Self::Full
            | Self::Overloaded { repeated: false, .. }
            | Self::TooLong { .. }
            | Self::NoAddress(_)
            | Self::NoStream { was_sent: false, .. }
            | Self::Absent(_) => true,
            Self::Overloaded { repeated: true, .. }
            | Self::NoStream { was_sent: true, .. }
            | Self::LongAnswer
            | Self::Ended
            | Self::Restarted
            | Self::Closed
            | Self::Silent(_)
            | Self::TimedOut
            | Self::Broken(_)
            | Self::Malformed(_) => false,
        }
    }

    /// Whether the request may still start. If so, a retry on another server may execute it twice, the second time
    /// after other writes.
    #[must_use]
    pub fn may_begin_later(&self) -> bool {
        match self {
            Self::Closed | Self::Restarted | Self::TimedOut | Self::Broken(_) => true,
            Self::Full
            | Self::Overloaded { .. }
            | Self::LongAnswer
            | Self::TooLong { .. }
            | Self::NoAddress(_)
            | Self::NoStream { .. }
            | Self::Absent(_)
            | Self::Silent(_)
            | Self::Ended
            | Self::Malformed(_) => false,
        }
    }
}
