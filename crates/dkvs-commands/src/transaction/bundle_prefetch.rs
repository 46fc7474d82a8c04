//! Prefetch hints for bundles. A front end that lacks a page must fetch it and attempt its transaction again. The
//! request names the transaction's keys and commands, and the owner also sends the pages that those need. Without
//! hints, each level of each tree would cost a page miss, and so another attempt.

use std::collections::VecDeque;

use bytes::Bytes;
use dkvs_core::causal::hlc::WallMs;
use dkvs_core::register::Value;
use dkvs_proto::codec;
use dkvs_proto::page::{Child, PageId};
use serde::{Deserialize, Serialize};

use super::miss::{Miss, PREFETCH_LEN_MAX, Prefetch, read_paths};
use crate::collections::bundle::directory::Directory;
use crate::collections::bundle::entry::Timeline;
use crate::collections::bundle::log::head::directory_below;
use crate::command::Command;
use crate::items::Word;
use crate::slot::Slot;
use crate::strings::StringCommand;
use crate::tree::{PageSource, Pager};

/// Limit on the prefetched bytes of pages that other front ends have written. Their lower levels may be of no use to
/// this front end.
const YOUNGER_LEN_MAX: usize = 128 << 10;

/// One prefetch hint. Owners of other versions decode these, so new variants go at the end.
#[derive(Serialize, Deserialize)]
enum PrefetchItem {
    /// The pages that were made after this time.
    Younger(WallMs),
    /// The pages that are needed to delete the keys that have expired by this time.
    Due(WallMs),
    /// The entries of a key.
    Key(Word),
    /// The pages on the paths that a command follows in a key's tree.
    Command(Word, Command),
}

/// Encoded items, as many as fit a request.
#[derive(Default)]
pub(super) struct BundlePrefetch {
    encoded: Vec<Bytes>,
    len: usize,
}

impl BundlePrefetch {
    pub(super) fn offer_due(&mut self, time: WallMs) {
        self.offer(&PrefetchItem::Due(time));
    }

    pub(super) fn offer_key(&mut self, name: &Bytes) {
        self.offer(&PrefetchItem::Key(name.into()));
    }

    pub(super) fn offer_command(&mut self, name: &Bytes, command: &Command) {
        let reads_string =
            matches!(command, Command::String(StringCommand::Get | StringCommand::GetRange(..)));
        if reads_string || matches!(command, Command::Collection(_) | Command::Bits(_)) {
            self.offer(&PrefetchItem::Command(name.into(), command.clone()));
        }
    }

    pub(super) fn into_miss(self, snapshot: Option<Value>, ids: Vec<PageId>) -> Miss {
        Prefetch { snapshot, commands: self.encoded }.into_miss(ids)
    }

    fn offer(&mut self, item: &PrefetchItem) {
        let len = self.len + codec::encoded_len(item);
        if len <= PREFETCH_LEN_MAX {
            self.encoded.push(codec::to_vec(item).into());
            self.len = len;
        }
    }
}

/// Asks for the pages of a bundle that were made after the `known` root. A page's time comes from the clock of the
/// machine that made it, so clock skew may leave some out.
#[must_use]
pub fn younger_pages(snapshot: &Value, root: PageId, known: PageId) -> Miss {
    let mut prefetch = BundlePrefetch::default();
    prefetch.offer(&PrefetchItem::Younger(known.made_at()));
    prefetch.into_miss(Some(snapshot.clone()), vec![root])
}

/// Reads the pages that the items of a [`BundlePrefetch`] name, at an owner.
pub(super) fn prefetch_bundle(root: Child, items: &[Bytes], source: &dyn PageSource, pager: &Pager<'_>) {
    let directory = directory_below(root, source).map(|root| Directory::new(root, pager));
    for item in items.iter().filter_map(|item| codec::decode(item).ok()) {
        if !pager.missing.borrow().is_empty() || pager.is_stopped() || pager.is_full() {
            return;
        }
        match (item, &directory) {
            (PrefetchItem::Younger(time), _) => read_younger(root.id, time, pager),
            (_, None) => {}
            (PrefetchItem::Due(time), Some(directory)) => {
                directory.first_due(Timeline::Values, time, 1);
                directory.first_due(Timeline::Placeholders, time, 1);
            }
            (PrefetchItem::Key(name), Some(directory)) => {
                if let Some(key) =
                    directory.look_up(&name).ok().flatten().and_then(|record| record.expiry_key())
                {
                    directory.find(key, &name);
                }
            }
            (PrefetchItem::Command(name, command), Some(directory)) => {
                let value = directory.look_up(&name).ok().flatten().map(|record| record.value);
                read_paths(&command, &mut Slot::new(value, 0), pager);
            }
        }
    }
}

fn read_younger(root: PageId, time: WallMs, pager: &Pager<'_>) {
    let mut open = VecDeque::from([root]);
    let mut len = 0;
    while len < YOUNGER_LEN_MAX
        && let Some(page) = open.pop_front().and_then(|id| pager.read(id))
    {
        len += page.bytes().len();
        open.extend(page.children().map(|child| child.id).filter(|id| id.made_at() > time));
    }
}
