//! Sweeps of a large collection that changes all the time.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use dkvs::register::{Collection, Command};
use dkvs_proto::page::Page;
use dkvs_storage::Keyspace;
use tokio::time::sleep;

use crate::register_stage::play;
use crate::stage::{Stage, layout};

/// Counts the stored pages, each of which must have all its children.
pub(crate) fn count_whole_pages(stage: &Stage, server: char) -> usize {
    let entries = stage.disk(server).entries(Keyspace::Pages);
    let pages = Vec::from_iter(entries.into_iter().map(|(_, bytes)| Page::read(bytes).unwrap()));
    let ids: BTreeSet<_> = pages.iter().map(Page::id).collect();
    assert!(pages.iter().flat_map(Page::children).all(|child| ids.contains(&child.id)));
    pages.len()
}

#[test]
fn sweeps_that_follow_each_other_overlook_no_page() {
    play(layout(3, "ABC"), async |stage, client| {
        let register = client.register(1, "k");
        let element = |number: usize| Bytes::from(format!("{number:0900}"));
        register.set_collection(&Collection::List((0..20).map(element).collect())).await.unwrap();
        for number in 0..400 {
            let words = [(number % 20).to_string().into(), element(20 + number)];
            register.run(&Command::parse(b"LSET", &words).unwrap()).await.unwrap();
            sleep(Duration::from_millis(50)).await;
            if number % 20 == 0 {
                // Each change replaces two pages, which may stay for two sweeps of up to three seconds.
                let count = count_whole_pages(stage, 'A');
                assert!(count <= 21 + 2 * 120, "{count} pages after {number} changes");
            }
        }
    });
}
