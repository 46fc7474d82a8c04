//! Ends an attempt, with the changes to commit or the pages to fetch.

use dkvs_proto::message::register::Effect;
use dkvs_proto::page::{Child, Descriptor};

use super::{ONLY_KEY, Totals, WorkingCopy};
use crate::collections::bundle::bundle_value;
use crate::error::CommandError;
use crate::slot::Slot;
use crate::transaction::miss::Miss;
use crate::transaction::tree_transaction::Changes;
impl WorkingCopy<'_> {
    /// Ends the attempt, and returns the register's new value. The inner error is a limit that the changes exceed
    /// together.
    ///
    /// # Errors
    /// If the attempt has missed a page.
    pub fn finish(mut self) -> Result<Result<(Slot, Changes), CommandError>, Miss> {
        if let Some(upload_effect) = self.tree.source().upload_effect() {
            upload_effect.set(self.effect().unwrap_or(Effect::Removal));
        }
        let head = self.write_changes();
        if self.has_missed() {
            return Err(self.take_miss());
        }
        Ok(head.and_then(|head| self.into_changes(head)))
    }

    /// Ends an attempt that only reads. Nothing commits the deletion of the expired keys that it has met.
    ///
    /// # Errors
    /// If the attempt has missed a page.
    pub fn discard(mut self) -> Result<(), Miss> {
        if self.has_missed() { Err(self.take_miss()) } else { Ok(()) }
    }

    /// An owner prefetches for a register by running the commands that have missed. For a bundle it needs their keys
    /// too.
    pub(super) fn take_miss(&mut self) -> Miss {
        let snapshot = self.snapshot.clone();
        if self.is_bundle {
            std::mem::take(&mut self.prefetch).into_miss(snapshot, self.tree.take_missing())
        } else {
            self.tree.take_miss(snapshot)
        }
    }

    fn into_changes(self, head: Option<Child>) -> Result<(Slot, Changes), CommandError> {
        if !self.totals.is_changed {
            return Ok((Slot::new(self.snapshot, self.clock.now), Changes::default()));
        }
        let value = if self.is_bundle {
            let Totals { key_count, len, event_flags, is_sealed, .. } = self.totals;
            let describe = |root| Descriptor::for_bundle(root, key_count).with_event_bits(event_flags.bits());
            let descriptor = match head {
                Some(head) => Some(Descriptor { flat_len: len, ..describe(head) }),
                None => self.contents.root.map(describe),
            };
            descriptor
                .map(|descriptor| bundle_value(if is_sealed { descriptor.sealed() } else { descriptor }))
        } else {
            self.contents.touched[&ONLY_KEY].value().cloned()
        };
        let changes = self.tree.into_changes(self.snapshot.as_ref(), value.clone())?;
        Ok((Slot { is_changed: true, ..Slot::new(value, self.clock.now) }, changes))
    }
}
