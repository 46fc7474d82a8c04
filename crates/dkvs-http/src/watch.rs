//! Requests that wait for a key: long polls, and streams of server-sent events.
//!
//! Neither treats silence as proof that the key is unchanged. A long poll confirms that by a read before it answers
//! 304, and a stream reports an outage as an event.
//!
//! Both end when the client disconnects, when its credential is revoked or no longer covers the key, or when the server
//! stops.

use std::convert::Infallible;
use std::str::FromStr;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use axum::Extension;
use axum::body::Body;
use axum::http::request::Parts;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::IntoResponse;
use bytes::Bytes;
use dkvs::{Error, Watch};
use dkvs_auth::Credential;
use dkvs_metrics::{Outcome, Permit};
use futures::{StreamExt, stream};
use serde_json::Value as Json;
use tokio::time::{Instant, sleep};

use crate::answer::{Early, error, error_json, refused, usage};
use crate::detached::Endless;
use crate::progress::ConnectionActivity;
use crate::stop::stopping;
use crate::syntax::{self, Preconditions, Tags};
use crate::{FrontEnd, access};

const EVENT_STREAM: &str = "text/event-stream";

/// The headers of an event stream. Without `x-accel-buffering`, nginx holds events back until its buffer is full.
const HEADERS: [(&str, &str); 2] = [("content-type", EVENT_STREAM), ("x-accel-buffering", "no")];

const WAIT_MAX: Duration = Duration::from_secs(600);

/// An idle stream sends a comment this often, so that proxies keep it open.
const HEARTBEAT: Duration = Duration::from_secs(25);

/// Heartbeats fall on multiples of this, so that many streams share a wake-up of the thread.
const HEARTBEAT_ALIGNMENT_MS: u32 = 100;

/// A resuming stream delays its status code by up to this long, so that a wrong `Last-Event-ID` can still fail the
/// request.
const STATUS_DELAY: Duration = Duration::from_millis(250);

/// A state of a key, as an event.
pub(crate) trait Event: Send + 'static {
    /// The state's entity tag, without the quotes.
    fn id(&self) -> String;
    fn data(&self) -> Json;
    /// The bytes of the state's values.
    fn values_len(&self) -> usize;
}

struct Waiter<T> {
    front_end: Arc<FrontEnd>,
    credential: Credential,
    states: Watch<T>,
    _permit: Permit,
}

enum Wake<T> {
    State(Result<T, Error>),
    Quiet,
    Revoked,
    Ended,
}

/// The text of an event, which counts against the budget for values until it is sent.
struct Charged {
    text: String,
    _permit: Permit,
}

pub(crate) fn wants_events(headers: &HeaderMap) -> bool {
    syntax::prefers(headers, EVENT_STREAM)
}

/// The state from which a stream resumes.
pub(crate) fn last_event_id<A: FromStr>(headers: &HeaderMap) -> Result<Option<A>, Early> {
    let Some(id) = syntax::joined(headers, "last-event-id") else { return Ok(None) };
    id.parse().map(Some).map_err(|_| usage("Last-Event-ID must be the id of an event of this key, unchanged"))
}

/// The state that a long poll's client already has, and how long it waits for another. `None` for a request that does
/// not wait.
pub(crate) fn long_poll_of<A: FromStr>(
    seconds: Option<f64>,
    preconditions: &Preconditions,
) -> Result<Option<(A, Duration)>, Early> {
    let Some(seconds) = seconds else { return Ok(None) };
    let time = Duration::try_from_secs_f64(seconds).ok().filter(|time| *time <= WAIT_MAX);
    let time =
        time.ok_or_else(|| usage("wait must be a number of seconds from 0 to 600, such as 30 or 0.5"))?;
    if time.is_zero() {
        return Ok(None);
    }
    let Some(tags) = &preconditions.if_none_match else { return Ok(None) };
    let tag = match tags {
        Tags::List(tags) if tags.len() == 1 => tags[0].parse().ok(),
        Tags::List(_) | Tags::Any => None,
    };
    let reason = "with wait, If-None-Match must be one ETag of this key, with its double quotes";
    Ok(Some((tag.ok_or_else(|| usage(reason))?, time)))
}

/// Waits up to `time` for the next state. If there is none, the error is a 304.
pub(crate) async fn long_poll<T: Event>(
    front_end: &Arc<FrontEnd>,
    head: &Parts,
    states: Watch<T>,
    time: Duration,
) -> Result<T, Early> {
    let mut waiter = Waiter::new(front_end, head, states)?;
    let start = Instant::now();
    while let Some(left) = time.checked_sub(start.elapsed()).filter(|left| !left.is_zero()) {
        if let Some(state) = waiter.next(left.min(HEARTBEAT)).await.before_status()? {
            return Ok(state);
        }
        if let Some(progress) = head.extensions.get() {
            ConnectionActivity::count(progress, 1);
        }
    }
    let confirmed = waiter.states.confirm().await.transpose().map_or(Wake::Quiet, Wake::State);
    if let Some(state) = confirmed.before_status()? {
        return Ok(state);
    }
    let tag = head.headers.get(header::IF_NONE_MATCH).map(|tag| [(header::ETAG, tag.clone())]);
    Err((Outcome::Ok, (StatusCode::NOT_MODIFIED, tag, ()).into_response()))
}

/// A response with an event for each state.
pub(crate) async fn events<T: Event>(
    front_end: &Arc<FrontEnd>,
    head: &Parts,
    states: Watch<T>,
) -> Result<Early, Early> {
    let mut waiter = Waiter::new(front_end, head, states)?;
    let first = match waiter.next(STATUS_DELAY).await {
        // A browser never tries again after a status other than 200, so an outage at the start is an event too.
        Wake::State(Err(error)) if !error.ends_watch() => Wake::State(Err(error)),
        wake @ (Wake::State(_) | Wake::Quiet | Wake::Revoked | Wake::Ended) => {
            wake.before_status()?.map_or(Wake::Quiet, |state| Wake::State(Ok(state)))
        }
    };
    let texts = stream::unfold((waiter, Some(first)), move |(mut waiter, first)| async move {
        let wake = match first {
            Some(first) => first,
            None => waiter.next(until_heartbeat()).await,
        };
        let text = match wake {
            Wake::State(Ok(state)) => {
                let _permit = waiter.front_end.memory.take_for_event(2 * state.values_len()).await;
                Bytes::from_owner(Charged {
                    text: format!("id: {}\ndata: {}\n\n", state.id(), state.data()),
                    _permit,
                })
            }
            Wake::State(Err(error)) => format!("event: failure\ndata: {}\n\n", error_json(&error)).into(),
            Wake::Quiet => ":\n\n".into(),
            Wake::Revoked | Wake::Ended => return None,
        };
        Some((text, (waiter, None)))
    });
    let body = Body::from_stream(texts.map(Ok::<_, Infallible>));
    Ok((Outcome::Ok, (HEADERS, Extension(Endless), body).into_response()))
}

/// Counts a request among those that wait, until the permit is dropped.
pub(crate) fn take_permit(front_end: &FrontEnd) -> Result<Permit, Early> {
    let reason = "overloaded: too many are waiting at this server; try again later, or ask another one";
    front_end.waiters.try_take(1).ok_or_else(|| refused(StatusCode::SERVICE_UNAVAILABLE, "refused", reason))
}

fn until_heartbeat() -> Duration {
    let offset_ms = UNIX_EPOCH.elapsed().map_or(0, |now| now.subsec_millis() % HEARTBEAT_ALIGNMENT_MS);
    HEARTBEAT.saturating_sub(Duration::from_millis(offset_ms.into()))
}

impl<T: Event> Waiter<T> {
    fn new(front_end: &Arc<FrontEnd>, head: &Parts, states: Watch<T>) -> Result<Self, Early> {
        let _permit = take_permit(front_end)?;
        let credential =
            access::accepted(&front_end.credentials, &head.headers).unwrap_or_else(Credential::open);
        Ok(Self { front_end: front_end.clone(), credential, states, _permit })
    }

    async fn next(&mut self, time_max: Duration) -> Wake<T> {
        tokio::select! {
            biased;
            () = self.front_end.credentials.until_refused(&self.credential) => Wake::Revoked,
            () = self.front_end.stop.cancelled() => Wake::Ended,
            state = self.states.next() => state.map_or(Wake::Ended, Wake::State),
            () = sleep(time_max) => Wake::Quiet,
        }
    }
}

impl<T> Wake<T> {
    /// Converts the wake-up for a request whose status code is not sent yet, so that failures become error responses.
    fn before_status(self) -> Result<Option<T>, Early> {
        match self {
            Self::State(state) => state.map(Some).map_err(|failure| error(&failure)),
            Self::Quiet => Ok(None),
            Self::Revoked => {
                Err((Outcome::Refused, access::unauthorized("the credential is no longer accepted")))
            }
            Self::Ended => Err(stopping()),
        }
    }
}

impl AsRef<[u8]> for Charged {
    fn as_ref(&self) -> &[u8] {
        self.text.as_bytes()
    }
}
