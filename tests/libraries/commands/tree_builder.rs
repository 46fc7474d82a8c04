//! A tree that is built in batches holds the same collection as one that is built at once.

use dkvs_commands::transaction::{flatten, paginate};
use dkvs_commands::tree::PageMap;
use dkvs_commands::tree::TreeBuilder;
use dkvs_commands::{Collection, Element, EntryOrder};
use dkvs_core::register::{Kind, Value};
use dkvs_proto::page::{Descriptor, Page, PageId, PageIds};

fn entries_below(id: PageId, pages: &PageMap) -> Vec<Vec<u8>> {
    if id.level() == 0 {
        return pages[&id].entries().map(Vec::from).collect();
    }
    pages[&id].children().flat_map(|child| entries_below(child.id, pages)).collect()
}

/// The entries of a flat collection, as a client sorts them.
fn sorted_entries(Value { kind, bytes, .. }: &Value) -> Vec<Vec<u8>> {
    let elements = || Element::all_of(*kind, bytes).expect("a collection");
    let mut ordered: Vec<_> = elements().filter_map(|element| element.to_ordered_entry(*kind)).collect();
    let mut hashed: Vec<_> =
        elements().zip(0..).filter_map(|(element, at)| element.to_hashed_entry(*kind, at)).collect();
    let by = |order: EntryOrder| move |entry: &Vec<u8>| (order.key(entry), order.name(entry).to_vec());
    if *kind == Kind::SORTED_SET {
        ordered.reverse();
        ordered.sort_by_cached_key(by(EntryOrder::Score));
    }
    hashed.sort_by_cached_key(by(EntryOrder::Name(*kind)));
    [ordered, hashed].concat()
}

#[test]
fn batches_follow_their_children_and_end_with_the_root_of_the_same_collection() {
    let names: Vec<_> = (0..500).rev().map(|number| format!("{number:020}")).collect();
    for kind in [Kind::LIST, Kind::HASH, Kind::SET, Kind::SORTED_SET] {
        for count in (1..40).chain([500]) {
            let elements = names[..count].iter().zip(0..).map(|(name, at)| Element {
                name: name.as_bytes(),
                value: b"v",
                score: f64::from(at % 5 - 2),
            });
            let bytes = Collection::of_elements(kind, elements).unwrap().encode().unwrap();
            let flat = Value { kind, bytes, expires: None };

            let mut builder = TreeBuilder::new(PageIds::new(1, 1), 100);
            let mut batches: Vec<_> =
                sorted_entries(&flat).into_iter().flat_map(|entry| builder.push(entry)).collect();
            let (descriptor, last) = builder.finish(kind).unwrap();
            assert_eq!(Vec::from_iter(last.last().unwrap().iter().map(Page::as_child)), [descriptor.root]);
            batches.extend(last);
            let mut pages = PageMap::new();
            for batch in batches {
                assert!(
                    batch.iter().flat_map(Page::children).all(|child| pages[&child.id].as_child() == child)
                );
                pages.extend(batch.into_iter().map(|page| (page.id(), page)));
            }

            let mut at_once = flat.clone();
            let (root, expected) = paginate(&mut at_once, PageIds::new(2, 2)).unwrap();
            assert_eq!(entries_below(descriptor.root.id, &pages), entries_below(root, &expected));
            assert_eq!(descriptor, Descriptor { root: descriptor.root, ..Descriptor::of(&at_once).unwrap() });
            let mut built = Value { bytes: descriptor.encode(), ..flat };
            flatten(&mut built, &pages).unwrap();
            assert_eq!(built, flat);
        }
    }
}
