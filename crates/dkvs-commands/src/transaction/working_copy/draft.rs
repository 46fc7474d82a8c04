//! Suspends a working copy between transactions, so that it can wait for pages or for further commands, and need not
//! run the earlier ones again.

use super::{Draft, WorkingCopy};
use crate::transaction::tree_transaction::TreeTransaction;
use crate::transaction::{AttemptPages, Miss};

impl WorkingCopy<'_> {
    /// Whether the copy could not fold its log, so that it knows no key.
    #[must_use]
    pub fn lacks_log(&self) -> bool {
        self.log_fault.is_some()
    }
    /// Gives up the source of pages, and returns what it has lacked. The caller must have rolled back each transaction
    /// since the first page miss. The draft is `None` if the copy has missed pages of the log, and so holds nothing.
    #[must_use]
    pub fn suspend(mut self) -> (Option<Draft>, Option<Miss>) {
        let miss = self.has_missed().then(|| self.take_miss());
        if miss.is_some() {
            if self.lacks_log() {
                return (None, miss);
            }
            self.keep_used_pages();
        }
        (Some(self.map_tree(TreeTransaction::suspend)), miss)
    }
}

impl Draft {
    /// Continues the working copy on these pages.
    #[must_use]
    pub fn resume(mut self, pages: &AttemptPages) -> WorkingCopy<'_> {
        let is_bundle = self.is_bundle;
        self.pace.note_source(pages, self.totals);
        self.map_tree(|tree| TreeTransaction::resume(tree, pages, is_bundle))
    }
}

impl<Tree> Draft<Tree> {
    /// Whether the copy needs a commit.
    #[must_use]
    pub fn is_changed(&self) -> bool {
        self.totals.is_changed
    }

    fn map_tree<Other>(self, map: impl FnOnce(Tree) -> Other) -> Draft<Other> {
        Draft {
            tree: map(self.tree),
            procedure_limits: self.procedure_limits,
            is_bundle: self.is_bundle,
            snapshot: self.snapshot,
            clock: self.clock,
            contents: self.contents,
            writer_pages: self.writer_pages,
            log_fault: self.log_fault,
            pace: self.pace,
            totals: self.totals,
            transaction_number: self.transaction_number,
            undo: self.undo,
            growth: self.growth,
            purge_debt: self.purge_debt,
            journal: self.journal,
            has_run_xadd: self.has_run_xadd,
            command_count: self.command_count,
            prefetch: self.prefetch,
            has_fresh_expiry: self.has_fresh_expiry,
        }
    }
}
