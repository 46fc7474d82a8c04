//! Helpers for both tiers.

#![allow(dead_code, reason = "each tier uses only a part")]

use std::net::SocketAddr;
use std::time::Instant;

use dkvs_tests::PATIENCE;
use dkvs_tests::http::{HttpAnswer, http};

/// Sends a request such as `GET 1/key` as docs/reference/http-api.md says: again after a 503, and with its id after a
/// 504.
pub(crate) fn ask(front_end: SocketAddr, request: &str, headers: &[(&str, &str)], body: &[u8]) -> HttpAnswer {
    let (request, start) = (request.replacen(' ', " /v2/registers/", 1), Instant::now());
    let mut id = None::<String>;
    loop {
        let mut headers = headers.to_vec();
        headers.extend(id.as_deref().map(|id| ("dkvs-operation", id)));
        let answer = http(front_end, &request, &headers, body);
        match answer.status {
            504 => id = Some(answer.header("dkvs-operation").into()),
            503 => {}
            _ => return answer,
        }
        assert!(start.elapsed() < PATIENCE, "{request}: {}", answer.text());
    }
}

/// The version in an answer with this status.
#[track_caller]
pub(crate) fn version(answer: &HttpAnswer, status: u16) -> u64 {
    assert_eq!(answer.status, status, "{}", answer.text());
    answer.header("etag").trim_matches('"').parse().unwrap()
}
