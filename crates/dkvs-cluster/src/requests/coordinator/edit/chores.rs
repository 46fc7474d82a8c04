//! Classifies the cleanup that a record needs after an edit. [Tidying](super::tidy) does that cleanup in the
//! background.

use dkvs_core::causal::hlc::WallMs;
use dkvs_core::merging::Editor;

/// The cleanup that a record needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Chores {
    Nothing,
    Expired,
    /// Combine the *shares* of past coordinators, their parts of a counter, into one. Also remove expired elements.
    Shares,
}

impl Chores {
    pub(super) fn of(editor: &Editor<'_>, expired_before: WallMs) -> Self {
        if editor.has_sealed_shares() {
            Self::Shares
        } else if editor.has_expired_before(expired_before) {
            Self::Expired
        } else {
            Self::Nothing
        }
    }
}
