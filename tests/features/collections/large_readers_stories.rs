//! Scripts and long replies that keep many pages share the memory of their front end.

use dkvs::Register;
use dkvs::register::Collection;
use dkvs_commands::transaction::Miss;
use dkvs_commands::tree::PageLimits;
use dkvs_driver::register::{PageMemory, PageReader};
use dkvs_proto::page::{Descriptor, Page};
use tokio::time::timeout;

use crate::helpers::register_stage::play;
use crate::helpers::stage::{LONG, layout};

/// Fetches a tree level by level. The reader keeps the pages, and its share of the memory, until it is dropped.
async fn read_all(register: &Register) -> PageReader {
    let mut opened = register.driver().open().await.unwrap();
    let mut ids = vec![Descriptor::root_of(opened.slot.value.as_ref()).unwrap()];
    while !ids.is_empty() {
        opened.reader.fetch(Miss { ids: ids.clone(), prefetch: "".into() }).await.unwrap();
        let pages = opened.reader.pages();
        ids = ids.iter().map(|id| &pages[id]).flat_map(Page::children).map(|child| child.id).collect();
    }
    opened.reader
}

#[test]
fn a_long_read_goes_on_beside_a_slow_reader_that_has_the_permit() {
    play(layout(1, "A"), async |_, client| {
        client.driver().set_page_memory(PageMemory::new(1 << 20, PageLimits::default()));
        let register = client.register(1, "k");
        // 10 MiB, and a reader is large from 8 MiB on.
        let list = Collection::List(vec![vec![b'x'; 128 << 10].into(); 80]);
        register.set_collection(&list).await.unwrap();

        let slow = read_all(&register).await;
        let beside = timeout(LONG, read_all(&register)).await.expect("it does not wait for the permit");
        assert_eq!(beside.pages().len(), slow.pages().len());
    });
}
