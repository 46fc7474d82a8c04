//! A cache that passes its budget gives up values.

use std::time::Duration;

use dkvs_cluster::ServerConfig;
use dkvs_core::eviction::{Cache, Eviction};
use tokio::time::sleep;

use crate::helpers::stage::{LONG, layout, play_with};

#[test]
fn a_cache_keeps_its_values_without_a_ttl_and_those_that_expire_last() {
    let settings = |config: &mut ServerConfig| {
        config.eviction = Eviction { caches: vec![Cache::QuorumKeys], bytes_max: 20_000 };
    };
    play_with(layout(3, "ABC"), settings, async |stage| {
        let client = stage.register_client();
        client.put("lasting", "v").await.unwrap();
        // Later keys expire sooner, so a cache that evicts its oldest values would keep the wrong ones.
        for number in 0..50_u64 {
            let ttl = Duration::from_secs(90_000 - 100 * number);
            client.put(number.to_string(), vec![b'.'; 1_000]).ttl(ttl).await.unwrap();
        }
        sleep(LONG).await;
        let mut kept = Vec::new();
        for number in 0..50_usize {
            if client.get(number.to_string()).await.unwrap().latest().is_some() {
                kept.push(number);
            }
        }
        assert!((15..20).contains(&kept.len()), "{kept:?}");
        assert_eq!(kept, Vec::from_iter(0..kept.len()));
        assert_eq!(client.get("lasting").await.unwrap().latest().unwrap(), "v");
    });
}
