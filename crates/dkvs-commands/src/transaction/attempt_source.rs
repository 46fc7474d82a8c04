//! What an attempt needs of its source of pages, beyond reading them.
//!
//! A short attempt is repeated after a page miss, and its source is its [`AttemptPages`](super::AttemptPages). A long
//! attempt waits for its pages, and its source is its [`LongAttempt`].

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use dkvs_proto::message::register::Effect;
use dkvs_proto::page::PageId;

use crate::error::CommandError;
use crate::tree::{LongAttempt, PageMap, PageSource, Pager};

pub(super) trait AttemptSource: PageSource {
    /// Decides how the new pages below `root` reach the owners, at the end of the attempt.
    fn deliver(&self, root: PageId, pager: &Pager<'_>) -> Result<Delivery, CommandError>;

    /// Whether the attempt must stop before its next command.
    fn has_ended(&self) -> bool {
        false
    }

    /// The flag with which another thread ends the attempt, if one can.
    fn cancellation(&self) -> Option<&Arc<AtomicBool>> {
        None
    }

    /// The [`Effect`] on disk space that the source's uploads declare, by which a nearly full disk admits them. `None`
    /// if it does not upload. The attempt keeps it up to date.
    fn upload_effect(&self) -> Option<&Cell<Effect>> {
        None
    }
}

/// How the new pages of an attempt reach the owners.
pub(super) enum Delivery {
    /// The commit carries the new pages. `read` has at least the stored pages with children that the attempt has read.
    InCommit { read: PageMap },
    /// The owners already have the new pages, so the commit only names their root.
    Uploaded,
}

impl AttemptSource for LongAttempt {
    /// Uploads the new pages unless they are few. Fails if the attempt ends before the owners have them all.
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
