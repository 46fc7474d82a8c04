//! What a run on a bundle tells an owner about the pages that it will need. Without hints, each level of each tree
//! would take a void run.

use std::collections::VecDeque;

use bytes::Bytes;
use dkvs_core::causal::hlc::WallMs;
use dkvs_core::register::Value;
use dkvs_proto::codec;
use dkvs_proto::page::{Child, PageId};
use serde::{Deserialize, Serialize};

use super::directory::Directory;
use super::entry::Timeline;
use super::expiry::first_due;
use crate::command::Command;
use crate::items::Word;
use crate::slot::Slot;
use crate::transaction::miss::{Miss, PREFETCH_LEN_MAX, Prefetch, read_paths};
use crate::tree::Pager;

/// Most bytes of the pages that other front ends have written. Their lower levels may be of no use to this one.
const YOUNGER_LEN_MAX: usize = 128 << 10;

#[derive(Serialize, Deserialize)]
enum Hint {
    /// The pages that were made after this time.
    Younger(WallMs),
    /// Those for a purge at this time.
    Due(WallMs),
    /// The entries of a key.
    Key(Word),
    /// The paths of a command in a key's large collection.
    Command(Word, Command),
}

/// Encoded hints, as many as fit a request.
#[derive(Default)]
pub(super) struct Hints {
    encoded: Vec<Bytes>,
    len: usize,
}

impl Hints {
    pub(super) fn offer_due(&mut self, time: WallMs) {
        self.offer(&Hint::Due(time));
    }

    pub(super) fn offer_key(&mut self, name: &Bytes) {
        self.offer(&Hint::Key(name.into()));
    }

    pub(super) fn offer_command(&mut self, name: &Bytes, command: &Command) {
        if matches!(command, Command::Collection(_)) {
            self.offer(&Hint::Command(name.into(), command.clone()));
        }
    }

    pub(super) fn into_miss(self, basis: Option<Value>, ids: Vec<PageId>) -> Miss {
        Prefetch { basis, commands: self.encoded }.into_miss(ids)
    }

    fn offer(&mut self, hint: &Hint) {
        let len = self.len + codec::encoded_len(hint);
        if len <= PREFETCH_LEN_MAX {
            self.encoded.push(codec::to_vec(hint).into());
            self.len = len;
        }
    }
}

/// Asks for the pages of a bundle that are younger than a `known` root. Clocks date the pages, so some may be left out.
#[must_use]
pub fn younger_pages(basis: &Value, root: PageId, known: PageId) -> Miss {
    let mut hints = Hints::default();
    hints.offer(&Hint::Younger(known.made_at()));
    hints.into_miss(Some(basis.clone()), vec![root])
}

/// Reads the pages that hints point to, at an owner.
pub(in crate::transaction) fn follow_hints(root: Child, hints: &[Bytes], pager: &Pager<'_>) {
    let directory = Directory::new(root, pager);
    let record = |name: &[u8]| directory.look_up(name).ok()?.record;
    for hint in hints.iter().filter_map(|hint| codec::decode(hint).ok()) {
        if !pager.missing.borrow().is_empty() || pager.is_stopped() || pager.is_full() {
            return;
        }
        match hint {
            Hint::Younger(time) => read_younger(root.id, time, pager),
            Hint::Due(time) => {
                first_due(&directory, Timeline::Values, time);
                first_due(&directory, Timeline::Placeholders, time);
            }
            Hint::Key(name) => {
                if let Some(key) = record(&name).and_then(|record| record.expiry_key()) {
                    directory.find(key, &name);
                }
            }
            Hint::Command(name, command) => {
                read_paths(&command, &mut Slot::new(record(&name).map(|record| record.value), 0), pager);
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
