//! Locates the parts of a table (blocks, indexes, key lists and the footer) without verifying their checksums, so that
//! a [fuzzer](crate::fuzzing) can repair those.

use std::ops::Range;

use super::file::Extent;
use super::footer::Footer;
use super::index::Index;

/// Where the parts claim to be, each with its checksum. They may overlap, or lie outside the file.
pub(crate) fn locate(bytes: &[u8], footer: Range<usize>) -> Vec<Range<usize>> {
    let without_checksum = |part: Range<usize>| Some(bytes.get(part)?.split_last_chunk::<8>()?.0);
    let mut parts = Vec::new();
    for section in without_checksum(footer.clone()).and_then(Footer::decode).unwrap_or_default().sections {
        let index = without_checksum(range_of(section.index)).and_then(|index| Index::new(index.into()));
        if let Some(index) = index {
            for block in (0..index.blocks()).map(|block| index.bytes_of(block..block + 1)) {
                let offset = section.offset.saturating_add(block.start as u64);
                parts.push(range_of(Extent { offset, len: block.len() }));
            }
        }
        parts.extend([section.index, section.key_list].map(range_of));
    }
    parts.push(footer);
    parts
}

fn range_of(Extent { offset, len }: Extent) -> Range<usize> {
    let start = usize::try_from(offset).unwrap_or(usize::MAX);
    start..start.saturating_add(len)
}
