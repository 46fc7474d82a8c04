//! Registers on full disks (docs/reference/storage.md).

use std::time::Duration;

use dkvs::register::Collection;
use futures::future::join_all;
use tokio::time::sleep;

use crate::register_stage::{play, value};
use crate::stage::{Stage, key_of, layout};

/// Free space at which a server refuses puts, and at which it refuses deletes too.
const NO_PUTS: u64 = 200 << 20;
const NO_DELETES: u64 = 40 << 20;

async fn fill(stage: &Stage, servers: &str, free_bytes: u64) {
    servers.chars().for_each(|server| stage.disk(server).set_free_bytes(free_bytes));
    // A measurement of free space is valid for a second.
    sleep(Duration::from_millis(1_100)).await;
}

#[test]
fn a_read_writes_back_to_an_owner_that_has_refused_the_value() {
    for owners in ["ABC", "BCA", "CAB"] {
        play(layout(3, "ABC"), async |stage, client| {
            fill(stage, "A", NO_DELETES).await;
            let register = client.register(1, key_of(owners));
            register.set("v").await.unwrap();
            stage.kill('C');
            assert_eq!(value(&register).await, "v", "{owners}");
            assert!(register.set("w").await.is_err(), "a change does not use the reserve");
        });
    }
}

#[test]
fn an_expired_register_is_read_beside_changes_that_are_refused() {
    play(layout(3, "ABC"), async |stage, client| {
        let register = client.register(1, "k");
        register.set("v").ttl(Duration::from_secs(2)).await.unwrap();
        fill(stage, "ABC", 2 << 20).await;
        sleep(Duration::from_secs(2)).await;
        let sets = join_all((0..20).map(|_| register.set("w").into_future()));
        let (sets, read) = tokio::join!(sets, value(&register));
        assert!(sets.iter().all(Result::is_err));
        assert_eq!(read, "-");
    });
}

#[test]
fn removing_elements_counts_as_a_delete() {
    play(layout(3, "ABC"), async |stage, client| {
        let register = client.register(1, "k");
        let store = async |elements: &[&'static str]| {
            let list = Collection::List(elements.iter().map(|&element| element.into()).collect());
            register.set_collection(&list).await.map(drop)
        };
        store(&["a", "b", "c"]).await.unwrap();
        fill(stage, "ABC", NO_PUTS).await;
        store(&["b", "c"]).await.unwrap();
        assert!(store(&["b", "c", "d"]).await.is_err());
        fill(stage, "ABC", NO_DELETES).await;
        assert!(store(&["c"]).await.is_err());
    });
}
