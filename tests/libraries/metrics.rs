//! The summary of busy keys, in simulated time.

use std::time::Duration;

use dkvs_metrics::busy_keys::{BusyKeys, KeyUse, Sampler};
use dkvs_proto::message::activity::KeySpace;
use tokio::time::advance;

#[tokio::test(start_paused = true)]
async fn a_busy_key_stands_out_from_a_flood_of_others_and_is_forgotten_later() {
    let keys = BusyKeys::default();
    let mut sampler = Sampler::new(1);
    for number in 0..400_000_u32 {
        let other = number.to_be_bytes();
        let key: &[u8] = if number % 4 == 0 { b"busy" } else { &other };
        keys.count(&mut sampler, KeySpace::Keys, key, KeyUse::Read);
    }
    advance(Duration::from_secs(6)).await;
    let (busy, others): (Vec<_>, Vec<_>) = keys.report().into_iter().partition(|it| it.key == "busy");
    assert!((850_000..1_150_000).contains(&busy[0].reads), "{busy:?}");
    assert_eq!(Vec::from_iter(others.iter().map(|other| other.reads)), [10; 127]);
    advance(Duration::from_secs(4)).await;
    assert_eq!(keys.report(), []);
}

#[tokio::test(start_paused = true)]
async fn light_traffic_is_counted_exactly_and_long_keys_stay_apart() {
    let keys = BusyKeys::default();
    let mut sampler = Sampler::new(1);
    for len in [128, 129, 129, 30_000] {
        keys.count(&mut sampler, KeySpace::Keys, &vec![b'k'; len], KeyUse::Write);
    }
    advance(Duration::from_secs(2)).await;
    let counted = keys.report().into_iter().map(|it| (it.key.len(), it.cut_hash.is_some(), it.writes));
    assert_eq!(Vec::from_iter(counted), [(128, false, 30), (128, true, 60), (128, true, 30)]);
}
