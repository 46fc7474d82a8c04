//! `NOLOOP` in a bundle: a client's own write does not invalidate the key that it has read. Its entry takes the new
//! revision instead, so the client still hears of the next change by another one.
//!
//! The bundle's follower may see the write before the commit's answer arrives, and cannot tell whose it is. So the
//! entry is *shielded* from the follower during the commit.
//!
//! # Invariants
//! - An entry takes a new revision only from a write that has replaced the entry's own. Otherwise another client has
//!   written in between, and the key is invalidated.
//! - An entry leaves its shield with a new serial, so the follower checks it again.

use bytes::Bytes;
use dkvs_commands::transaction::Rewrite;

use super::table::{Entry, Scope};
use super::{TrackedCommand, Tracking};

impl Tracking {
    pub(crate) fn shield(&self, db: u8, key: &Bytes, writer: &TrackedCommand) {
        if let Some((_, entry)) = self.table.lock().find(Scope::Bundle(db), key, writer.reader.id) {
            entry.is_shielded = true;
        }
    }

    /// Ends the shield after a commit that has failed, or whose outcome is unknown.
    pub(crate) fn unshield(&self, db: u8, key: &Bytes, writer: &TrackedCommand) {
        let mut table = self.table.lock();
        let Some((serial, _)) = table.find(Scope::Bundle(db), key, writer.reader.id) else { return };
        if let Some((_, entry)) = table.remove(serial) {
            self.add_followed(&mut table, db, key, Entry { is_shielded: false, ..entry });
        }
    }

    /// Ends the shield after a commit that is decided.
    pub(crate) fn follow_own_write(&self, db: u8, key: &Bytes, writer: &TrackedCommand, rewrite: Rewrite) {
        let mut table = self.table.lock();
        let Some((serial, entry)) = table.find(Scope::Bundle(db), key, writer.reader.id) else { return };
        if entry.revision == rewrite.replaced {
            table.remove(serial);
            self.add_followed(&mut table, db, key, Entry::sighted(writer, rewrite.after));
        } else {
            self.invalidate(&mut table, serial);
        }
    }
}
