//! Options of a connection or a server that have an effect only later.

use tokio::time::sleep;

use crate::helpers::redis_stage::Redis;
use crate::helpers::register_stage::play;
use crate::helpers::stage::{LONG, layout};

#[test]
fn resetstat_lets_the_counters_of_info_begin_again() {
    play(layout(1, "A"), async |_, client| {
        let mut redis = Redis::start(&client).await;
        redis.ask_each(&["SELECT 16", "SET a 1 PX 1", "EXISTS b"].map(String::from)).await;
        sleep(LONG).await;
        assert_eq!(redis.ask("CONFIG RESETSTAT").await, "+OK");
        redis.ask("EXISTS b").await;
        sleep(LONG).await;
        let info = redis.ask("INFO stats commandstats").await;
        for field in
            ["total_connections_received:0 ", "expired_keys:0 ", "keyspace_misses:1 ", "exists:calls=1,"]
        {
            assert!(info.contains(field), "{field} in {info}");
        }
        assert!(!info.contains("cmdstat_set"), "{info}");
    });
}

#[test]
fn no_evict_keeps_a_client_that_does_not_read_while_the_memory_for_replies_is_short() {
    play(layout(1, "A"), async |_, client| {
        let mut admin = Redis::with_reply_bytes_max(&client, 100_000).await;
        admin.ask_each(&["SELECT 16", "SETRANGE long 500000 x"].map(String::from)).await;
        for (switch, stays) in [("OFF", false), ("ON", true)] {
            let mut stalled = admin.another();
            stalled
                .send(&format!("CLIENT SETNAME stalled\r\nCLIENT NO-EVICT {switch}\r\nSELECT 16\r\nGET long"))
                .await;
            sleep(LONG).await;
            assert_eq!(admin.ask("CLIENT LIST").await.contains("name=stalled"), stays, "{switch}");
        }
    });
}
