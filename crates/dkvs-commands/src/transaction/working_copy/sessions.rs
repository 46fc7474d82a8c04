//! Changes the [writer's pages](crate::collections::bundle::writer) in the commit of a batch. No rollback undoes that,
//! so it follows the last transaction.

use dkvs_proto::message::relay::SessionId;

use super::WorkingCopy;
use crate::collections::bundle::writer::{StoredSession, WriterHeader};
use crate::error::CommandError;

impl WorkingCopy<'_> {
    /// Stores a session, or replaces its receipts.
    pub fn put_session(&mut self, session: &StoredSession) -> Result<(), CommandError> {
        self.totals.is_changed = true;
        let pages = &mut self.writer_pages;
        let put = self.tree.attempt(None, |pager| {
            pages.put_session(session, pager);
            Ok(())
        });
        put.map(drop)
    }

    /// Removes sessions. The new `header` must say that they are forgotten.
    pub fn forget_sessions(&mut self, ids: &[SessionId], header: &WriterHeader) -> Result<(), CommandError> {
        self.totals.is_changed = true;
        let pages = &mut self.writer_pages;
        ids.iter().for_each(|id| pages.remove_session(*id));
        let put = self.tree.attempt(None, |pager| {
            pages.put_header(header, pager);
            Ok(())
        });
        put.map(drop)
    }
}
