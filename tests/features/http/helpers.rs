//! Helpers for both tiers.

#![allow(dead_code, reason = "each tier uses only a part")]

use std::net::SocketAddr;

use dkvs_tests::http::{HttpAnswer, http};

pub(crate) fn get(front_end: SocketAddr, path: &str) -> HttpAnswer {
    http(front_end, &format!("GET {path}"), &[], b"")
}

pub(crate) fn put(front_end: SocketAddr, path: &str, value: &[u8]) -> HttpAnswer {
    http(front_end, &format!("PUT {path}"), &[], value)
}
