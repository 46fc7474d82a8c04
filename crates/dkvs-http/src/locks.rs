//! `/v2/locks/{db}/{key}`: the locks of the library and of `dkvs-client lock`, for HTTP clients.
//!
//! ```text
//!   PUT      takes the lock, or waits in its queue      200 with the fencing token     409 another holds it
//!   POST     renews the lease                           204                            409 the lock is lost
//!   DELETE   frees the lock, or leaves the queue        204                            409 it had neither
//! ```
//!
//! The client names itself by `?holder=`, and the front end keeps nothing. So every request may be repeated, at any
//! server. The *fencing token* grows with each holder, so that others can refuse a former one.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, State};
use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::response::{IntoResponse, Response};
use dkvs::register::{Lock, RegisterError};
use dkvs::{Operation, Position};
use dkvs_metrics::Outcome;
use serde::Deserialize;

use crate::answer::{Early, refused, usage};
use crate::registers::{not_done, register_in};
use crate::request::{self, settings};
use crate::{FrontEnd, stop, watch};

const ROUTE: &str = "/locks/";

/// The longest wait for a lock, short enough that no connection is closed as stalled. A client repeats the request to
/// wait longer, and keeps its place in the queue.
const WAIT_MAX: Duration = Duration::from_secs(25);

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Taking {
    holder: String,
    /// The lease, in seconds.
    ttl: Option<f64>,
    /// How long to wait for the lock, in seconds. If it is absent, the client does not join the queue.
    wait: Option<f64>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Holding {
    holder: String,
}

pub(crate) async fn take(
    State(front_end): State<Arc<FrontEnd>>,
    query: Result<Query<Taking>, QueryRejection>,
    head: Parts,
) -> Response {
    let answer = async {
        let Taking { holder, ttl, wait } = settings(query)?;
        let id = id_of(&holder)?;
        let wait = wait_time(wait)?;
        let mut lock = lock_in(&front_end, &head)?.label(holder);
        if let Some(ttl) = request::ttl(ttl)? {
            lock = lock.ttl(ttl);
        }
        let claimed = if wait.is_zero() {
            lock.if_free().claim(id, WAIT_MAX).await
        } else {
            let _permit = watch::take_permit(&front_end)?;
            let claim = front_end.stop.run_until_cancelled(lock.claim(id, wait));
            claim.await.ok_or_else(stop::stopping)?
        };
        match claimed {
            Ok(Some(token)) => Ok((Outcome::Ok, token.to_string().into_response())),
            Ok(None) | Err(RegisterError::Conflict { .. }) => Err(conflict("another holds the lock")),
            Err(failed) => Err(not_done(&failed)),
        }
    };
    // The request is not counted in the metrics: its duration is mostly the previous holder's time, not a latency.
    answer.await.unwrap_or_else(|early| early).1
}

pub(crate) async fn renew(
    State(front_end): State<Arc<FrontEnd>>,
    query: Result<Query<Holding>, QueryRejection>,
    head: Parts,
) -> Response {
    let answer = async {
        let id = id_of(&settings(query)?.holder)?;
        let renewed = lock_in(&front_end, &head)?.renew(id).await;
        done_or(renewed, "this holder does not have the lock: its lease has ended, or it was deleted")
    };
    front_end.count(Operation::Put, answer).await
}

pub(crate) async fn free(
    State(front_end): State<Arc<FrontEnd>>,
    query: Result<Query<Holding>, QueryRejection>,
    head: Parts,
) -> Response {
    let answer = async {
        let id = id_of(&settings(query)?.holder)?;
        let left = lock_in(&front_end, &head)?.leave(id).await;
        done_or(left, "this holder has neither the lock nor a place in its queue; nothing was changed")
    };
    front_end.count(Operation::Delete, answer).await
}

fn lock_in(front_end: &FrontEnd, head: &Parts) -> Result<Lock, Early> {
    Ok(register_in(front_end, head, ROUTE)?.lock())
}

/// Hashes a holder's name to its id in the lock's queue.
fn id_of(holder: &str) -> Result<u64, Early> {
    if holder.is_empty() {
        return Err(usage("holder is empty: choose a text that no other client uses, such as a UUID"));
    }
    let hash = *Position::of_key(holder.as_bytes()).as_bytes();
    Ok(u64::from_be_bytes(std::array::from_fn(|at| hash[at])))
}

fn wait_time(seconds: Option<f64>) -> Result<Duration, Early> {
    let time = Duration::try_from_secs_f64(seconds.unwrap_or(0.0)).ok().filter(|time| *time <= WAIT_MAX);
    time.ok_or_else(|| {
        usage("wait must be a number of seconds from 0 to 25; repeat the request to wait longer")
    })
}

fn done_or(result: Result<bool, RegisterError>, reason: &str) -> Result<Early, Early> {
    match result {
        Ok(true) => Ok((Outcome::Ok, StatusCode::NO_CONTENT.into_response())),
        Ok(false) => Err(conflict(reason)),
        Err(failed) => Err(not_done(&failed)),
    }
}

fn conflict(reason: &str) -> Early {
    refused(StatusCode::CONFLICT, "conflict", reason)
}
