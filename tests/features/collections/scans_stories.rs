//! A scan of a collection sends its `COUNT` only to servers that know it.

use bytes::Bytes;
use dkvs::register::Collection;
use dkvs_commands::{Command, Item, Reply};

use crate::helpers::stage::{Stage, key_of, layout, play_with};

/// How many of 1,000 members the first part has, if the client asks for 10.
async fn first_part(stage: &Stage) -> usize {
    let register = stage.register_client().register(1, key_of("ABC"));
    let members = (0..1_000).map(|number: u32| number.to_string().into()).collect();
    register.set_collection(&Collection::Set(members)).await.unwrap();
    let scan = Command::parse(b"SSCAN", &["0", "COUNT", "10"].map(Bytes::from)).unwrap();
    let Reply::Items(_, items) = register.driver().run(&scan).await.unwrap().result else {
        panic!("a scan has items")
    };
    items.iter().filter(|item| matches!(item, Item::Bulk(_))).count()
}

#[test]
fn a_scan_respects_its_count() {
    play_with(layout(3, "ABC"), |_| {}, async |stage| assert_eq!(first_part(stage).await, 10));
}
