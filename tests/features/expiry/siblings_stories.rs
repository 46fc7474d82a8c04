//! A change of the expiry, on a key with siblings.

use std::time::Duration;

use bytes::Bytes;
use dkvs::{Client, Hlc};
use tokio::time::sleep;

use crate::helpers::redis_stage::Redis;
use crate::helpers::register_stage::{play, wall_ms};
use crate::helpers::stage::layout;

const TTL: Duration = Duration::from_secs(10);

/// Three siblings with one timestamp, so that nothing but care keeps their order. Returns them, latest first.
async fn fill_cart(client: &Client) -> Vec<Option<Bytes>> {
    let absent = client.get("cart").await.unwrap();
    let written = Hlc::from_bits(wall_ms() << 16);
    for item in ["milk", "tea", "bread"] {
        client.put("cart", item).context(absent.context()).written(written).ttl(TTL).w(3).await.unwrap();
    }
    client.get("cart").await.unwrap().siblings().to_vec()
}

async fn assert_cart_is(client: &Client, before: &[Option<Bytes>]) {
    let got = client.get("cart").r(3).await.unwrap();
    assert_eq!(got.siblings().len(), 3, "{got:?}");
    assert!(before.iter().all(|item| got.siblings().contains(item)), "{got:?}");
    assert_eq!(got.siblings()[0], before[0], "Redis clients see the same value");
}

#[test]
fn a_change_of_the_expiry_keeps_all_values_and_applies_to_each() {
    for (command, lasts) in [("EXPIRE cart 60", false), ("GETEX cart EX 60", false), ("PERSIST cart", true)] {
        play(layout(3, "ABC"), async |_, client| {
            let before = fill_cart(&client).await;
            let reply = Redis::for_quorum_keys(&client).await.ask(command).await;
            assert!(!reply.starts_with('-'), "{reply}");
            sleep(2 * TTL).await;
            assert_cart_is(&client, &before).await;
            sleep(6 * TTL).await;
            assert_eq!(
                client.get("cart").await.unwrap().siblings().len(),
                if lasts { 3 } else { 0 },
                "{command}"
            );
        });
    }
}

#[test]
fn concurrent_changes_of_the_expiry_do_not_multiply_siblings() {
    play(layout(3, "ABC"), async |_, client| {
        let before = fill_cart(&client).await;
        let mut one = Redis::for_quorum_keys(&client).await;
        let mut other = Redis::for_quorum_keys(&client).await;
        for _ in 0..60 {
            let replies = tokio::join!(one.ask("EXPIRE cart 60"), other.ask("EXPIRE cart 60"));
            assert_eq!(replies, (":1".into(), ":1".into()));
        }
        assert_eq!(one.ask("EXPIRE cart 60").await, ":1");
        assert_cart_is(&client, &before).await;
    });
}

#[test]
fn a_key_with_too_many_siblings_to_copy_keeps_them_as_they_are() {
    play(layout(3, "ABC"), async |_, client| {
        let absent = client.get("cart").await.unwrap();
        for item in 0..60 {
            client.put("cart", item.to_string()).context(absent.context()).await.unwrap();
        }
        let reply = Redis::for_quorum_keys(&client).await.ask("EXPIRE cart 60").await;
        assert!(reply.starts_with("-ERR the key has too many siblings"), "{reply}");
        assert_eq!(client.get("cart").await.unwrap().versions().len(), 60);
    });
}
