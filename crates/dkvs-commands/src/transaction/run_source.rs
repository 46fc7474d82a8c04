//! What a *run*, one attempt at a client's transaction, needs of its source of pages, beyond reading them.
//!
//! A short run is repeated after a page miss, and its source is its [`RunPages`](super::RunPages). A long run waits for
//! its pages, and its source is its [`LongRun`].

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use dkvs_proto::message::register::Effect;
use dkvs_proto::page::PageId;

use crate::error::CommandError;
use crate::tree::{LongRun, PageMap, PageSource, Pager};

pub(super) trait RunSource: PageSource {
    /// Decides how the new pages below `root` reach the owners, at the end of the run.
    fn deliver(&self, root: PageId, pager: &Pager<'_>) -> Result<Delivery, CommandError>;

    /// Whether the run must stop before its next command.
    fn has_ended(&self) -> bool {
        false
    }

    /// The flag with which another thread ends the run, if one can.
    fn cancellation(&self) -> Option<&Arc<AtomicBool>> {
        None
    }

    /// The [`Effect`] on disk space that the source's uploads declare, by which a nearly full disk admits them. `None`
    /// if it does not upload. The run keeps it up to date.
    fn upload_effect(&self) -> Option<&Cell<Effect>> {
        None
    }
}

/// How the new pages of a run reach the owners.
pub(super) enum Delivery {
    /// The commit carries the new pages. `read` has at least the stored pages with children that the run has read.
    InCommit { read: PageMap },
    /// The owners already have the new pages, so the commit only names their root.
    Uploaded,
}

impl RunSource for LongRun {
    /// Uploads the new pages unless they are few. Fails if the run ends before the owners have them all.
    fn deliver(&self, root: PageId, pager: &Pager<'_>) -> Result<Delivery, CommandError> {
        pager.keep_only([root].into_iter());
        if pager.made_len.get() <= self.limits.change_len_max()
            && let Some(read) = self.take_parents()
        {
            return Ok(Delivery::InCommit { read });
        }
        let root = pager.read(root).ok_or(CommandError::TooMuchWork)?;
        let mut pages = pager.made.take();
        pages.remove(&root.id());
        self.upload(pages);
        self.upload_root(root);
        if self.is_over() { Err(CommandError::TooMuchWork) } else { Ok(Delivery::Uploaded) }
    }

    fn has_ended(&self) -> bool {
        self.is_over()
    }

    fn cancellation(&self) -> Option<&Arc<AtomicBool>> {
        Some(&self.is_cancelled)
    }

    fn upload_effect(&self) -> Option<&Cell<Effect>> {
        Some(&self.effect)
    }
}
