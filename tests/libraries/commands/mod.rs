//! The replies and the laws of commands, on flat values, on trees of pages and on keys that merge.

#![allow(clippy::unwrap_used, reason = "a failure here is a failed test")]

mod bundle_logs;
mod bundle_writers;
mod bundles;
mod collections;
mod costs;
mod hyperloglogs;
mod long_strings;
mod merging;
mod page_commits;
mod pages;
mod streams;
mod strings;
mod tree_builder;

use dkvs_commands::{Item, Items};

/// The strings among the items of a reply.
fn bulks(items: &Items) -> impl Iterator<Item = &[u8]> {
    items.iter().filter_map(|item| if let Item::Bulk(bytes) = item { Some(bytes) } else { None })
}
