//! Finds the largest key of a bundle without reading its directory: each parent knows the bytes below each child.

use bytes::Bytes;
use dkvs_proto::page::{Child, DIRECTORY_LEVEL, Descriptor};

use super::entry::KeyRecord;
use super::log::head::directory_below;
use crate::tree::PageSource;

/// The name and the length of the largest key below `root`, if its pages have `len_min` bytes or more. It reads one
/// path for each `len_min` bytes of the bundle at most, and passes over the pages that `source` lacks.
#[must_use]
pub fn largest_key(root: Child, len_min: usize, source: &dyn PageSource) -> Option<(Bytes, usize)> {
    if root.len < len_min {
        return None;
    }
    // The log has no value with pages.
    let root = directory_below(root, source)?;
    let page = source.page(root.id)?;
    if root.id.level() > DIRECTORY_LEVEL {
        let below = page.subtrees().filter_map(|child| largest_key(child, len_min, source));
        return below.max_by_key(|(_, len)| *len);
    }
    let large = |(name, record): (&[u8], KeyRecord)| {
        let descriptor = Descriptor::of(&record.value).filter(|it| it.root.len >= len_min)?;
        Some((Bytes::copy_from_slice(name), descriptor.flat_len))
    };
    page.entries().filter_map(KeyRecord::decode).filter_map(large).max_by_key(|(_, len)| *len)
}

#[cfg(test)]
mod tests {
    use dkvs_core::register::{Kind, Value};
    use dkvs_proto::page::{Page, PageIds};

    use super::*;
    use crate::tree::PageMap;

    #[test]
    fn the_largest_key_is_found_among_small_ones_and_in_any_leaf() {
        let mut ids = PageIds::default();
        let mut leaf = |keys: &[(&str, usize)]| {
            let mut entry = |&(name, len): &(&str, usize)| {
                let root = Child { key: 0, id: ids.next(1), count: 1, len };
                let value = Value {
                    kind: Kind::LIST,
                    bytes: Descriptor::for_bundle(root, 0).encode(),
                    expires: None,
                };
                KeyRecord { value, revision: 1, timekeeper: 0 }.encode(name.as_bytes())
            };
            let entries = Vec::from_iter(keys.iter().map(&mut entry));
            Page::new(ids.next(DIRECTORY_LEVEL), &entries)
        };
        let leaves = [
            leaf(&[("a", 60_000), ("b", 60_000), ("c", 60_000)]),
            leaf(&[("d", 5_000), ("queue", 90_000)]),
            leaf(&[("e", 80_000)]),
        ];
        let root =
            Page::new(ids.next(DIRECTORY_LEVEL + 1), &leaves.each_ref().map(|it| it.as_child().encode()));
        let pages: PageMap = leaves.iter().chain([&root]).map(|page| (page.id(), page.clone())).collect();
        assert_eq!(largest_key(root.as_child(), 70_000, &pages), Some(("queue".into(), 90_000)));
        assert_eq!(largest_key(root.as_child(), 100_000, &pages), None);
    }
}
