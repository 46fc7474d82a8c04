//! What an edit leaves to [tidying](super::tidy).

use dkvs_core::causal::hlc::WallMs;
use dkvs_core::merging::Editor;

/// What a record needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Chores {
    Nothing,
    Expired,
    /// This includes the removal of expired elements.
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
