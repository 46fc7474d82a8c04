//! The header `DKVS-Timeout`: how long the cluster may work on a request.

use std::time::Duration;

use axum::extract::Request;
use axum::http::request::Parts;

use crate::answer::{Early, usage};
use crate::progress::ConnectionActivity;
use crate::syntax;

/// The default of the servers' own limit, `timeout_max_ms`.
const SECONDS_MAX: f64 = 60.0;

/// Timeouts above a second are rounded down to a multiple of this, because requests share messages only if their
/// timeouts are equal.
const GRANULARITY_SECONDS: f64 = 0.25;

#[derive(Clone, Copy)]
struct Asked(Duration);

/// Validates the header, and stores it in the request for [`of`].
pub(crate) fn note(request: &mut Request) -> Result<(), Early> {
    let asked = syntax::joined(request.headers(), "dkvs-timeout").map(|text| parse(&text)).transpose()?;
    if let Some(progress) = request.extensions().get::<ConnectionActivity>() {
        progress.allow_for(asked.unwrap_or_default());
    }
    if let Some(asked) = asked {
        request.extensions_mut().insert(Asked(asked));
    }
    Ok(())
}

/// The timeout that a request has asked for.
pub(crate) fn of(head: &Parts) -> Option<Duration> {
    head.extensions.get().map(|Asked(timeout)| *timeout)
}

/// Gives an operation the timeout of its request. Without the header it keeps the default, which grows with the
/// distance to the servers.
pub(crate) fn apply<T>(head: &Parts, operation: T, set: fn(T, Duration) -> T) -> T {
    match of(head) {
        Some(timeout) => set(operation, timeout),
        None => operation,
    }
}

fn parse(text: &str) -> Result<Duration, Early> {
    // A client whose time is almost up may round it to 0. That should time out, not be rejected as invalid.
    let Some(seconds) = text.parse::<f64>().ok().filter(|seconds| *seconds >= 0.0) else {
        return Err(usage("DKVS-Timeout must be a number of seconds, such as 10 or 0.5"));
    };
    let seconds = seconds.min(SECONDS_MAX);
    Ok(Duration::from_secs_f64(if seconds > 1.0 { seconds - seconds % GRANULARITY_SECONDS } else { seconds }))
}
