//! The timeouts and other options of a call.

use std::time::Duration;

use tokio::time::Instant;

use crate::rpc::lease::Lease;

/// The timeouts and options of one call. A server does not start a request after its caller has given up.
#[derive(Clone, Debug)]
pub struct CallOptions {
    /// When the call times out.
    pub deadline: Instant,
    /// The silence timeout: the call gives up early if the server has not acknowledged the request within this time. A
    /// server that is far away gets two and a half [round trips](crate::Endpoint::distance), if that is longer.
    pub silence: Option<Duration>,
    /// The lease of the request on whose behalf this call is made. The call's own lease does not outlast it.
    pub within: Option<Lease>,
    /// Whether a restart of the server or a broken link ends the call, instead of sending the request again. A put that
    /// the server may forward needs this, because the forwarded put survives the restart. A command that has to be
    /// marked as repeated needs it too.
    pub passed_on: bool,
    /// Fails with [`LongAnswer`](crate::CallError::LongAnswer) instead of fetching an answer that exceeds a datagram.
    pub is_short_only: bool,
}

impl CallOptions {
    /// Waits until `deadline`, even for a silent server.
    #[must_use]
    pub fn until(deadline: Instant) -> Self {
        Self { deadline, silence: None, within: None, passed_on: false, is_short_only: false }
    }
}

/// How *signs of life* from a slow server, its acknowledgements of the request, extend a call's deadline. So do its
/// replies to other calls.
///
/// A transmission's lease still ends with the deadline that is in force when it is sent. So no message lives longer
/// than `step`, and no request starts after its call has timed out.
#[derive(Clone, Copy, Debug)]
pub struct Extension {
    /// The time that the call has left after each sign of life.
    pub step: Duration,
    /// The latest deadline that an extension can reach.
    pub limit: Instant,
}

impl Extension {
    /// The deadline after a sign of life at `now`.
    #[must_use]
    pub fn apply(self, deadline: Instant, now: Instant) -> Instant {
        deadline.max(self.limit.min(now + self.step))
    }

    /// The deadline of a call that begins at `now`, which gets at least an eighth of `step`. This process may have
    /// stalled since it chose `deadline`, which must not count against the server. A larger allowance would delay the
    /// report of an outage.
    #[must_use]
    pub fn at_start(self, deadline: Instant, now: Instant) -> Instant {
        Self { step: self.step / 8, ..self }.apply(deadline, now)
    }
}
