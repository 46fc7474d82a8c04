//! Prefetch hints for bundles. A front end that lacks a page must fetch it and attempt its transaction again. The
//! request names the transaction's keys and commands, and the owner also sends the pages that those need. Without
//! hints, each level of each tree would cost a page miss, and so another attempt.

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

/// One prefetch hint. Owners of other versions decode these, so new variants go at the end.
#[derive(Serialize, Deserialize)]
enum PrefetchItem {
    /// Only a front end of protocol 19 sends this hint, and it is ignored.
    Younger(WallMs),
    /// The pages that are needed to delete the keys that have expired by this time.
    Due(WallMs),
    /// The entries of a key.
    Key(Word),
    /// The pages on the paths that a command follows in a key's tree.
    Command(Word, Command),
}

/// Encoded items, as many as fit a request.
#[derive(Clone, Default)]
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

/// Reads the pages that the items of a [`BundlePrefetch`] name, at an owner.
pub(super) fn prefetch_bundle(root: Child, items: &[Bytes], source: &dyn PageSource, pager: &Pager<'_>) {
    let Some(root) = directory_below(root, source) else { return };
    let directory = Directory::new(root, pager);
    for item in items.iter().filter_map(|item| codec::decode(item).ok()) {
        if !pager.missing.borrow().is_empty() || pager.is_stopped() || pager.is_full() {
            return;
        }
        match item {
            PrefetchItem::Younger(_) => {}
            PrefetchItem::Due(time) => {
                directory.first_due(Timeline::Values, time, 1);
                directory.first_due(Timeline::Placeholders, time, 1);
            }
            PrefetchItem::Key(name) => {
                if let Some(key) =
                    directory.look_up(&name).ok().flatten().and_then(|record| record.expiry_key())
                {
                    directory.find(key, &name);
                }
            }
            PrefetchItem::Command(name, command) => {
                let value = directory.look_up(&name).ok().flatten().map(|record| record.value);
                read_paths(&command, &mut Slot::new(value, 0), pager);
            }
        }
    }
}
