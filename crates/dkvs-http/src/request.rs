//! The parts of a request that quorum keys, items and registers have in common: key, query, TTL and value.

use std::time::Duration;

use axum::body::{Body, HttpBody};
use axum::extract::Query;
use axum::extract::rejection::QueryRejection;
use axum::http::{HeaderMap, StatusCode, Uri};
use bytes::Bytes;
use dkvs::check_key;
use dkvs_core::limits::EXPIRES_MIN;
use dkvs_core::numbering::parse_namespace;
use futures::StreamExt;
use percent_encoding::percent_decode_str;
use tokio::time::{Instant, timeout_at};

use crate::answer::{Early, error, refused, usage};
use crate::memory::{Reservation, SLOW_LEN, SLOW_TIME, ValueMemory};
use crate::query;

/// The rest of a path after its version and `route`, as `color` for `/v2/keys/color` and `/keys/`.
pub(crate) fn rest_of<'p>(path: &'p str, route: &str) -> Option<&'p str> {
    path.strip_prefix("/v2")?.strip_prefix(route)
}

/// Percent-decodes the key in the path. It may hold any bytes, including unescaped slashes.
pub(crate) fn key(escaped: &str) -> Result<Bytes, Early> {
    let key = unescaped(escaped);
    check_key(&key).map(|()| key).map_err(|wrong| error(&wrong))
}

/// The key of `/keys/{key}`, or the name of the item `/items/{partition}/{sort}`.
pub(crate) fn quorum_key_in(uri: &Uri) -> Result<Bytes, Early> {
    match rest_of(uri.path(), "/items/").and_then(|rest| rest.split_once('/')) {
        Some((partition_key, sort_key)) => item_name(&unescaped(partition_key), &unescaped(sort_key)),
        None => key(rest_of(uri.path(), "/keys/").unwrap_or_default()),
    }
}

pub(crate) fn item_name(partition_key: &[u8], sort_key: &[u8]) -> Result<Bytes, Early> {
    dkvs::items::name_of(partition_key, sort_key).map_err(|wrong| error(&wrong))
}

pub(crate) fn unescaped(escaped: &str) -> Bytes {
    percent_decode_str(escaped).collect()
}

/// A parameter of the query that may hold any bytes. [`Query`] would replace those that are no UTF-8.
pub(crate) fn bytes_in_query(uri: &Uri, name: &str) -> Option<Bytes> {
    let mut pairs = uri.query()?.split('&').map(|pair| pair.split_once('=').unwrap_or((pair, "")));
    let (_, value) = pairs.find(|(given, _)| unescaped(given) == name)?;
    Some(unescaped(&value.replace('+', " ")))
}

/// Parses the namespace of a register.
pub(crate) fn namespace(text: &str) -> Result<u8, Early> {
    parse_namespace(text).map_err(|wrong| usage(&wrong.to_string()))
}

pub(crate) fn settings<T>(query: Result<Query<T>, QueryRejection>) -> Result<T, Early> {
    query.map(|Query(settings)| settings).map_err(|rejection| usage(&query::fault(&rejection)))
}

pub(crate) fn ttl(seconds: Option<f64>) -> Result<Option<Duration>, Early> {
    let ttl = seconds.map(Duration::try_from_secs_f64).transpose();
    ttl.map_err(|_| usage("ttl must be a number of seconds, such as 60 or 0.5"))
}

pub(crate) fn check_one_expiry(ttl: Option<f64>, expires_ms: Option<u64>) -> Result<(), Early> {
    if ttl.is_some() && expires_ms.is_some() {
        return Err(usage("send either ttl or expires_ms, not both; nothing was written"));
    }
    if expires_ms.is_some_and(|time| time < EXPIRES_MIN) {
        return Err(usage(
            "expires_ms is before 1973: send milliseconds since 1970, or ttl; nothing was written",
        ));
    }
    Ok(())
}

/// Refuses partial writes. Ignoring such a header would destroy a value that the client means to keep.
pub(crate) fn check_whole(headers: &HeaderMap) -> Result<(), Early> {
    match ["Content-Range", "Range"].into_iter().find(|name| headers.contains_key(*name)) {
        None => Ok(()),
        Some(name) => Err(usage(&format!(
            "{name} is not supported for writes, because they replace the whole value; nothing was written"
        ))),
    }
}

/// Reads the body, which counts against `memory` from its arrival until the reservation is dropped.
/// `limit` names the source of `len_max`.
pub(crate) async fn value(
    body: Body,
    memory: &ValueMemory,
    len_max: usize,
    limit: &str,
) -> Result<(Bytes, Reservation), Early> {
    let too_long = || {
        let reason = format!("the value has over {len_max} bytes, the most that {limit} allows");
        refused(StatusCode::PAYLOAD_TOO_LARGE, "too_long", &reason)
    };
    let announced = body.size_hint().exact().map(|len| usize::try_from(len).unwrap_or(usize::MAX));
    let len = announced.unwrap_or(len_max);
    if len > len_max {
        return Err(too_long());
    }
    let mut reserved = memory.empty_reservation();
    // A new body that cannot fit waits before it is read, so that it takes no memory from bodies that can.
    if announced.is_some_and(|len| !memory.could_take(len)) {
        memory.grow(&mut reserved, len).await?;
    }
    let mut value = Vec::new();
    let mut pieces = body.into_data_stream();
    let mut checked_at = Instant::now();
    let mut checked_len = 0;
    loop {
        let Ok(piece) = timeout_at(checked_at + SLOW_TIME, pieces.next()).await else {
            if ((value.len() - checked_len) as u64) < SLOW_LEN && !reserved.is_empty() && memory.is_scarce() {
                let reason = "the value arrives too slowly while others need its memory; nothing was written";
                return Err(refused(StatusCode::SERVICE_UNAVAILABLE, "refused", reason));
            }
            checked_at = Instant::now();
            checked_len = value.len();
            continue;
        };
        let Some(piece) = piece else { break };
        let piece = piece.map_err(|_| {
            usage("the body ends early, or its chunked encoding is malformed; nothing was written")
        })?;
        let arrived = value.len() + piece.len();
        if arrived > len_max {
            return Err(too_long());
        }
        let needed = arrived.next_power_of_two().min(len).max(arrived);
        if !memory.try_grow(&mut reserved, needed) {
            memory.grow(&mut reserved, announced.unwrap_or(needed).max(needed)).await?;
            // The client is not slow for having waited.
            checked_at = Instant::now();
        }
        // The allocator keeps outgrown buffers for a while, so doubling to the end would cost twice the body. So once
        // an eighth has arrived, the buffer grows to the announced length. Its pages cost nothing until they are
        // written.
        let is_under_way = announced.is_some() && arrived >= len / 8;
        let capacity = if is_under_way { len.max(needed) } else { needed };
        value.reserve_exact(capacity - value.len());
        value.extend_from_slice(&piece);
    }
    Ok((value.into(), reserved))
}

#[cfg(test)]
mod tests {
    use futures::future::join_all;
    use futures::stream;
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_burst_of_bodies_that_exceeds_the_memory_takes_turns() {
        const PIECES: usize = 4;
        let memory = ValueMemory::new(0);
        let piece = Bytes::from(vec![b'v'; 2 << 20]);
        let len = PIECES * piece.len();
        let put = async |number: usize| {
            let body = if number.is_multiple_of(2) {
                Body::from(piece.repeat(PIECES))
            } else {
                let pieces = stream::iter(vec![piece.clone(); PIECES]);
                Body::from_stream(pieces.then(async |piece| {
                    sleep(SLOW_TIME / 100).await;
                    Ok::<_, std::io::Error>(piece)
                }))
            };
            let (value, _reserved) = value(body, &memory, len, "the test").await.ok()?;
            sleep(SLOW_TIME / 10).await;
            Some(value.len())
        };
        assert_eq!(join_all((0..24).map(&put)).await, [Some(len); 24]);
    }
}
