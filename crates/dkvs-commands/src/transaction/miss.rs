//! What an attempt requests after a page miss. The aim is few attempts, since each
//! costs a request and repeats all of its commands.

use bytes::Bytes;
use dkvs_core::register::Value;
use dkvs_proto::page::{Child, Descriptor, PageId};
use dkvs_proto::{codec, wire};
use serde::{Deserialize, Serialize};

use crate::command::Command;
use crate::items::ITEMS_LEN_MAX;
use crate::slot::{Slot, optional_value};
use crate::tree::{Pager, Tree};

/// Limits for the commands that a server runs to prefetch their pages.
pub(super) const PREFETCH_COMMANDS_MAX: usize = 128;
pub(super) const PREFETCH_LEN_MAX: usize = 32 << 10;

/// Each prefetching command may read this many bytes, and more for each byte of its arguments. That covers the paths of
/// its lookups, but not a long range: the client may have cached nearly all of that, and its next attempts request the
/// rest.
const PATHS_LEN: usize = 16 << 10;
const PATHS_LEN_PER_BYTE: usize = 256;

/// What an attempt needs after a page miss.
#[derive(Clone, Debug)]
pub struct Miss {
    /// The pages that the attempt has not found. The next attempt may find that it needs more.
    pub ids: Vec<PageId>,
    /// An encoded hint, with which [`prefetch`](super::prefetch) reads most of those further pages too.
    pub prefetch: Bytes,
}

/// The first commands that have missed a page. A client learns only one level of a tree from each miss. So it sends
/// these along, and the owner runs them to find the pages of all levels.
#[derive(Serialize, Deserialize)]
pub(super) struct Prefetch {
    /// The value before the attempt.
    #[serde(with = "optional_value")]
    pub(super) snapshot: Option<Value>,
    /// The encoded commands. For a bundle, the items of a `BundlePrefetch` instead.
    #[serde(with = "wire::keys")]
    pub(super) commands: Vec<Bytes>,
}

impl Prefetch {
    pub(super) fn new(snapshot: Option<Value>) -> Self {
        Self { snapshot, commands: Vec::new() }
    }

    /// Notes a command, if it fits.
    pub(super) fn offer(&mut self, command: &Command) {
        if self.commands.len() >= PREFETCH_COMMANDS_MAX {
            return;
        }
        let encoded = command.encode();
        if self.commands.iter().map(Bytes::len).sum::<usize>() + encoded.len() <= PREFETCH_LEN_MAX {
            self.commands.push(encoded);
        }
    }

    pub(super) fn into_miss(self, ids: Vec<PageId>) -> Miss {
        Miss { ids, prefetch: codec::to_vec(&self).into() }
    }
}

/// Reads up to `len_max` bytes around the first leaf that was missed, so that their pages are requested too.
pub(super) fn read_ahead(pager: &Pager<'_>, root: Child, len_max: usize) {
    let Some(position) = pager.first_missed_leaf.get() else { return };
    let tree = Tree::new(root, pager);
    let around = |radius| position.saturating_sub(radius)..root.count.min(position + radius);
    let mut radius = len_max.saturating_mul(root.count) / root.len.max(1) / 2;
    // The entries here may be much longer than the average.
    while radius > 0 && tree.is_longer(&around(radius), len_max) {
        radius /= 2;
    }
    tree.entries(&around(radius));
}

/// Runs a command on a large collection, as far as the paths of its lookups.
pub(super) fn read_paths(command: &Command, slot: &mut Slot, pager: &Pager<'_>) {
    if Descriptor::root_of(slot.value.as_ref()).is_some() {
        pager.guard(slot, ITEMS_LEN_MAX, |slot| {
            pager.read_len_left.set(PATHS_LEN + PATHS_LEN_PER_BYTE * command.carried_len());
            command.run_with(slot, Some(pager))
        });
        pager.read_len_left.set(usize::MAX);
    }
}
