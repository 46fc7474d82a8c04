//! Removes members from a [paged](super::paged) sorted set. Its tree has each member twice: one half of the entries is
//! ordered by score, and the other by the hash of the name.
//!
//! ```text
//!   by score   xxxxxxxxxxxx........       a range is whole subtrees, which are cut off
//!   by name    x.xx.x.xx..xx.x.xx.x       the same members are scattered over all leaves
//! ```
//! There are two ways to change the half that is ordered by name, and a removal chooses the cheaper one. It *looks up*
//! the removed members, which copies up to a leaf for each. Or it cuts off that whole half, and *rebuilds* it from the
//! remaining members, without reading the others. So a removal exceeds the limits of an ordinary step only if many
//! members are removed and many remain.

use std::ops::Range;

use bytes::Bytes;
use dkvs_core::register::Kind;
use dkvs_proto::page::{Child, ENTRY_OVERHEAD};

use super::copies::Copies;
use super::edit::one;
use super::flat::Element;
use super::paged::{KEY_LEN, Paged, hash, hashed_entry};
use super::shown::Shown;
use crate::error::CommandError;
use crate::tree::{CHANGE_LEN_MAX, FILL_MAX, Route, Splice, Tree, append};
use crate::work::WorkBudget;

/// Limit on the bytes of rebuilt entries. With their pages and parents, they fit a proposal that shrinks a set.
const REBUILT_LEN_MAX: usize = 40 << 20;

/// The bytes that a member takes in a leaf by name, beyond those of its entry by score.
const BY_NAME_OVERHEAD: usize = KEY_LEN + ENTRY_OVERHEAD;

/// Removes the members with these ranks, and returns the new descriptor. `None` if no member is left.
pub(super) fn remove_ranks(
    set: &Paged<'_>,
    mut removed: Vec<Range<usize>>,
) -> Result<Option<Bytes>, CommandError> {
    if removed.contains(&(0..set.len())) {
        return Ok(None);
    }
    // With a page missing, the ranks are wrong, and would request pages that are not needed.
    set.pager.check()?;
    removed.retain(|ranks| !ranks.is_empty());
    removed.sort_unstable_by_key(|ranks| ranks.start);
    let kept = complement(&removed, set.len());
    let should_rebuild = should_rebuild(set, &kept);
    set.pager.check()?;
    let root = if should_rebuild {
        rebuild(set, removed, &kept)?
    } else {
        let by_name = find_by_name(set, &removed)?;
        removed.extend(by_name);
        Splice { removed, added: Vec::new() }.apply(&set.tree, set.pager.size_limits.shrinking_len_max)?
    };
    Ok(root.map(|root| set.describe(root, set.descriptor.insertions)))
}

/// The positions of the second entries, by which names are found, for the members with these ascending ranks.
fn find_by_name(set: &Paged<'_>, ranks: &[Range<usize>]) -> Result<Vec<Range<usize>>, CommandError> {
    // Each lookup may read a leaf, so this many lookups could exceed the limits for reading or writing pages.
    if count(ranks) > set.pager.size_limits.pass_len_max / FILL_MAX {
        return Err(CommandError::ChangeTooLarge);
    }
    let mut members = Vec::new();
    each_member(set, ranks, |rank, member| members.push((hash(member.name), rank)))?;
    // The members are sorted by hash, so that no lookup returns to a page that an earlier one has left.
    members.sort_unstable();

    let by_name = set.hashed();
    let mut fresh_tree = None;
    let mut positions = Vec::with_capacity(members.len());
    for (key, rank) in members {
        // A tree keeps the pages of its lookups, so a full one is replaced to free them.
        if fresh_tree.as_ref().unwrap_or(&set.tree).is_full() {
            fresh_tree = Some(Tree::new(set.descriptor.root, set.pager));
        }
        let tree = fresh_tree.as_ref().unwrap_or(&set.tree);
        let first = tree.seek(&by_name, key);
        let has_collision = first + 1 < by_name.end && tree.key(first + 1) == Some(key);
        positions.push(one(if has_collision { set.rank_by_name(set.element(rank).name) } else { first }));
    }
    Ok(positions)
}

fn should_rebuild(set: &Paged<'_>, kept: &[Range<usize>]) -> bool {
    let kept_count = count(kept);
    // Each lookup is estimated at half a leaf, because many lookups share leaves.
    let lookups_len = set.len().saturating_sub(kept_count).saturating_mul(FILL_MAX / 2);
    let overhead = kept_count * BY_NAME_OVERHEAD;
    if overhead > lookups_len {
        return false;
    }
    let rebuilt_len = overhead + kept.iter().map(|ranks| set.tree.len_of(ranks)).sum::<usize>();
    // Long members have a leaf each, so lookups copy none of the remaining members. A rebuild gains less then, and gets
    // the lower limit.
    let are_long = rebuilt_len > kept_count * (FILL_MAX / 2);
    rebuilt_len <= lookups_len.min(if are_long { CHANGE_LEN_MAX } else { REBUILT_LEN_MAX })
}

fn rebuild(
    set: &Paged<'_>,
    mut removed: Vec<Range<usize>>,
    kept: &[Range<usize>],
) -> Result<Option<Child>, CommandError> {
    let mut members = Copies::new(Shown::WithScores);
    let mut order = Vec::new();
    each_member(set, kept, |_, member| {
        order.push((hash(member.name), order.len()));
        members.push(member);
    })?;
    removed.push(set.hashed());
    let cut = Splice { removed, added: Vec::new() };
    let Some(by_score) = cut.apply(&set.tree, set.pager.size_limits.shrinking_len_max)? else {
        return Ok(None);
    };

    order.sort_unstable_by(|a, b| {
        a.0.cmp(&b.0).then_with(|| members.get(a.1).name.cmp(members.get(b.1).name))
    });
    let by_name = order.into_iter().map(|(_, index)| hashed_entry(Kind::SORTED_SET, members.get(index), 0));
    append(by_score, by_name, set.pager).map(Some)
}

fn each_member(
    set: &Paged<'_>,
    ranks: &[Range<usize>],
    mut visit: impl FnMut(usize, Element<'_>),
) -> Result<(), CommandError> {
    WorkBudget(Some(set.pager)).spend_elements(count(ranks))?;
    set.pass(&Route::Ranges(ranks), |rank, member| {
        visit(rank, member);
        true
    })
}

/// The positions below `len` outside these ranges, which ascend.
fn complement(ranges: &[Range<usize>], len: usize) -> Vec<Range<usize>> {
    let mut others = Vec::new();
    let mut next = 0;
    for range in ranges.iter().chain([&(len..len)]) {
        if next < range.start {
            others.push(next..range.start);
        }
        next = next.max(range.end);
    }
    others
}

fn count(ranges: &[Range<usize>]) -> usize {
    ranges.iter().map(ExactSizeIterator::len).sum()
}
