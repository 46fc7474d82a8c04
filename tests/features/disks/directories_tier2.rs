//! The data directory of a real server shrinks.

use std::fs;
use std::time::Duration;

use bytes::Bytes;
use dkvs_tests::{PATIENCE, eventually_within};

use crate::disks::directories_helpers::{MIB, server, tree};

#[tokio::test]
async fn the_space_of_expired_values_returns_without_a_scrub() {
    let (_directory, fleet, client) =
        server("expired-space", "clock_skew_max_ms = 0\nscrub_bytes_per_s = 0").await;
    let value = Bytes::from(vec![b'v'; 500_000]);
    for number in 0..200 {
        let put = client.put(format!("key {number}"), value.clone());
        if number % 20 == 0 { put } else { put.ttl(Duration::from_secs(5)) }.await.unwrap();
    }
    let bytes = || tree(&fleet.data(0)).iter().map(fs::Metadata::len).sum::<u64>();
    eventually_within(4 * PATIENCE, "the space to return", async || (bytes() < 24 * MIB).then_some(())).await;
    for number in (0..200).step_by(20) {
        assert_eq!(client.get(format!("key {number}")).await.unwrap().siblings(), [Some(value.clone())]);
    }
}
