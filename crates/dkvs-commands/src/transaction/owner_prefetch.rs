//! An owner's part in a page miss: it reads the pages that the client's transaction would miss next, so that they can
//! be sent along.

use dkvs_core::register::Kind;
use dkvs_proto::codec;
use dkvs_proto::page::{Descriptor, PageIds};

use super::bundle_prefetch::prefetch_bundle;
use super::miss::{PREFETCH_COMMANDS_MAX, Prefetch, read_paths};
use crate::command::Command;
use crate::slot::Slot;
use crate::tree::{PageLimits, PageSource, Pager};

/// Runs the commands of a [`Miss`](super::Miss) and drops their results. `source` sees which pages they read.
pub fn prefetch(encoded: &[u8], source: &dyn PageSource) {
    let Ok(Prefetch { snapshot, commands }) = codec::decode(encoded) else { return };
    let pager = Pager::new(source, PageLimits::default(), PageIds::default());
    if let Some(bundle) =
        snapshot.as_ref().filter(|snapshot| snapshot.kind == Kind::BUNDLE).and_then(Descriptor::of)
    {
        return prefetch_bundle(bundle.root, &commands, source, &pager);
    }
    let mut slot = Slot::new(snapshot, 0);
    for command in commands.iter().take(PREFETCH_COMMANDS_MAX).filter_map(|command| Command::decode(command))
    {
        if pager.has_fault() || pager.is_full() {
            return;
        }
        read_paths(&command, &mut slot, &pager);
    }
}
