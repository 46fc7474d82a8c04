//! A *pass* iterates over many entries of a [tree](super::read), without keeping the pages that it has left behind.
//!
//! After a page miss or an error, a pass visits no more entries. It still continues, to record all missing pages that
//! it can reach.

use std::ops::{ControlFlow, Range};

use super::read::{Branch, Node, Tree, overlap};
use crate::error::CommandError;

/// The positions of a pass, and their order.
pub(crate) enum Route<'a> {
    Forward(Range<usize>),
    Backward(Range<usize>),
    /// Positions in ascending order.
    Listed(&'a [usize]),
    /// Ranges in ascending order, of which none is empty.
    Ranges(&'a [Range<usize>]),
}

/// Receives a position and its entry, and returns whether the pass continues.
type Visitor<'a> = &'a mut dyn FnMut(usize, &[u8]) -> bool;

impl Route<'_> {
    fn touches(&self, positions: &Range<usize>) -> bool {
        match self {
            Self::Forward(wanted) | Self::Backward(wanted) => {
                !wanted.is_empty() && overlap(wanted, positions)
            }
            Self::Listed(wanted) => {
                let next = wanted.get(wanted.partition_point(|position| *position < positions.start));
                next.is_some_and(|next| *next < positions.end)
            }
            Self::Ranges(wanted) => {
                let next = wanted.get(wanted.partition_point(|range| range.end <= positions.start));
                next.is_some_and(|next| next.start < positions.end)
            }
        }
    }

    /// The indices below `count`, in the route's direction.
    fn indices(&self, count: usize) -> impl Iterator<Item = usize> {
        (0..count).map(move |index| if matches!(self, Self::Backward(_)) { count - 1 - index } else { index })
    }
}

impl Tree<'_> {
    /// Visits the entries on a route. Fails after a page miss or an error, including an earlier one of the same
    /// command.
    pub(crate) fn pass(&self, route: &Route<'_>, visit: Visitor<'_>) -> Result<(), CommandError> {
        if let Some(top) = self.top() {
            // A pass over listed positions never ends early unless it fails, so the inner pages already show whether it
            // is too long. Without this check, a front end would fill its memory with leaves before it hit the limit.
            let len_max = self.pager.size_limits.pass_len_max;
            if matches!(route, Route::Listed(_)) && self.root.len > len_max {
                if self.leaves_len(top, 0, route) > len_max {
                    return Err(CommandError::ReadTooLarge);
                }
                // No leaf is worth fetching until all inner pages are available.
                self.pager.check()?;
            }
            // The result is not needed, because the visitor knows whether it has ended the pass.
            let _ = self.pass_node(top, 0, route, visit);
        }
        Ok(self.pager.check()?)
    }

    /// The bytes in the leaves that a route touches. It reads only inner pages.
    fn leaves_len(&self, node: &Node, start: usize, route: &Route<'_>) -> usize {
        let len = |branch: Branch| {
            if branch.child.id.is_leaf() {
                return branch.child.len;
            }
            let detached = self.detach(node, &branch);
            let child = self.child(detached.as_ref().unwrap_or(node), &branch);
            child.map_or(0, |child| self.leaves_len(child, branch.positions.start, route))
        };
        node.branches(start).filter(|branch| route.touches(&branch.positions)).map(len).sum()
    }

    fn pass_node(&self, node: &Node, start: usize, route: &Route<'_>, visit: Visitor<'_>) -> ControlFlow<()> {
        if node.is_leaf() {
            return if self.pager.has_fault() {
                ControlFlow::Continue(())
            } else {
                pass_leaf(node, start, route, visit)
            };
        }
        let branches: Vec<_> =
            node.branches(start).filter(|branch| route.touches(&branch.positions)).collect();
        for branch in route.indices(branches.len()).map(|index| &branches[index]) {
            let detached = self.detach(node, branch);
            if let Some(child) = self.child(detached.as_ref().unwrap_or(node), branch) {
                self.pass_node(child, branch.positions.start, route, visit)?;
            }
        }
        ControlFlow::Continue(())
    }
}

fn pass_leaf(leaf: &Node, start: usize, route: &Route<'_>, visit: Visitor<'_>) -> ControlFlow<()> {
    for index in route.indices(leaf.page.count()) {
        let position = start + index;
        if route.touches(&(position..position + 1))
            && let Some(entry) = leaf.page.entry(index)
            && !visit(position, entry)
        {
            return ControlFlow::Break(());
        }
    }
    ControlFlow::Continue(())
}
