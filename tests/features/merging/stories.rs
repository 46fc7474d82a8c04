//! Counters and sets that merge lose no change, wherever it was made.

use dkvs_testkit::network::Link;
use tokio::time::sleep;

use crate::helpers::register_stage::play;
use crate::helpers::stage::{CLIENT, LONG, layout};

#[test]
fn changes_that_each_miss_another_owner_all_count() {
    play(layout(3, "ABC"), async |stage, client| {
        client.merging("set").add_members(["removed"]).await.unwrap();
        for (absent, others) in [('A', "BC"), ('B', "AC"), ('C', "AB")] {
            let others = format!("{others}{CLIENT}");
            stage.link(absent, &others, Link::Cut);
            // A new client has no channel to the absent owner, so no change ends with an unknown outcome there.
            let client = stage.register_client();
            client.merging("counter").add(5).await.unwrap();
            client.merging("set").add_members([absent.to_string()]).await.unwrap();
            client.merging("set").remove_members(["removed"]).await.unwrap();
            stage.link(absent, &others, Link::Whole);
        }
        sleep(LONG).await;
        let client = stage.register_client();
        assert_eq!(client.merging("counter").count().await.unwrap(), 15);
        assert_eq!(client.merging("set").members().await.unwrap(), ["A", "B", "C"]);
    });
}
