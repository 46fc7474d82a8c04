//! The *head* of a bundle, and the pages that hold its log together.
//!
//! ```text
//!   head ──┬──> directory                               absent while all keys are in the log
//!          ├──> group ──> groups ──> records            the oldest
//!          ├──> group ──> records
//!          ├──> records                                 the newest
//!          └──> the writer's header and sessions        a head with these may lack all else
//! ```
//! Most commits write only a record and a new head. A chain of records would need no groups, but a parent must have a
//! higher level than its children, and a failover would fetch the records one by one.

use dkvs_proto::page::{Child, DIRECTORY_LEVEL, HEAD_LEVEL, Page};

use super::record::Header;
use crate::collections::bundle::writer::{FIRST_KEY, WriterPages};
use crate::tree::{PageSource, Pager};

/// The records or groups that make a group.
const GROUP_COUNT: usize = 16;

/// Groups have this level at most.
const GROUP_LEVEL_MAX: u8 = 2;

/// A group leaves the log as a whole. So it is closed early once it has a lap's bytes divided by this.
const GROUPS_PER_LAP: usize = 32;

/// The most keys in a record. A page counts its entries in 16 bits.
const RECORD_COUNT_MAX: usize = 1 << 15;

/// The root of the directory of a bundle with this root. `None` if it is empty, or `source` lacks the head.
pub(crate) fn directory_below(root: Child, source: &dyn PageSource) -> Option<Child> {
    if root.id.level() == HEAD_LEVEL { directory_in(&source.page(root.id)?) } else { Some(root) }
}

pub(crate) fn directory_in(head: &Page) -> Option<Child> {
    head.subtrees().next().filter(|child| child.id.level() >= DIRECTORY_LEVEL)
}

/// The children of a head or a group that belong to the log, the oldest first. Each has the number of its first record
/// as its key.
pub(crate) fn parts_in(page: &Page) -> impl Iterator<Item = Child> {
    page.subtrees().filter(|child| child.id.level() <= GROUP_LEVEL_MAX && child.key < FIRST_KEY)
}

/// Finds the records below `page` from the number `first` on, or else the last one. It reads only groups.
pub(super) fn find_records(page: &Page, first: u64, pager: &Pager<'_>, found: &mut Vec<Child>) {
    let mut parts = parts_in(page).peekable();
    while let Some(part) = parts.next() {
        if parts.peek().is_some_and(|next| next.key <= first) {
            continue;
        }
        if part.id.is_leaf() {
            found.push(part);
        } else if let Some(group) = pager.read_below(Some(page), part.id) {
            find_records(&group, first, pager, found);
        }
    }
}

/// Adds a record with these entries to the parts of a log.
pub(crate) fn append(parts: &mut Vec<Child>, header: Header, changes: &[Vec<u8>], pager: &Pager<'_>) {
    let (changes, further) = changes.split_at(changes.len().min(RECORD_COUNT_MAX));
    let first = header.encode();
    parts.push(pager.make(0, &Vec::from_iter([&first].into_iter().chain(changes))));
    for level in 0..GROUP_LEVEL_MAX {
        let start = parts.partition_point(|part| part.id.level() > level);
        let last = &parts[start..];
        let is_long = last.iter().map(|part| part.len).sum::<usize>() > pager.limits.lap_len / GROUPS_PER_LAP;
        if last.len() < GROUP_COUNT.min(pager.limits.entries_max) && !(is_long && last.len() > 1) {
            break;
        }
        let group = pager.make(level + 1, &Vec::from_iter(parts.drain(start..).map(Child::encode)));
        parts.push(group);
    }
    if !further.is_empty() {
        append(parts, Header { number: header.number + 1, ..header }, further, pager);
    }
}

pub(crate) fn make_head(
    directory: Option<Child>,
    parts: &[Child],
    writer: &WriterPages,
    pager: &Pager<'_>,
) -> Child {
    let children = directory.iter().chain(parts).chain(writer.links());
    pager.make(HEAD_LEVEL, &Vec::from_iter(children.copied().map(Child::encode)))
}
