//! The choice between a short and a long step, and the rules that follow from it in every layer.
//!
//! | | a short step | a long step |
//! |---|---|---|
//! | runs | in a batch with others | alone, on a thread of its own |
//! | lacks a page | and is repeated once that is fetched | and waits for it |
//! | sends its new pages | with the commit | while it runs |
//! | reserves the register | for a moment, after a conflict | until it ends, by renewals |
//! | may hold | what fits one proposal | what fits its share of the memory |

use std::time::Duration;

/// How a *step*, such as a script, is carried out. Each begins as a short one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StepKind {
    /// The step keeps all its pages in memory, and commits them in one proposal.
    Short,
    /// The step has higher limits, and makes other writers of its register wait.
    Long,
}

impl StepKind {
    /// Whether a step that is too large or too slow may start again as a long one.
    #[must_use]
    pub fn can_become_long(self) -> bool {
        self == Self::Short
    }

    /// Whether the commit names pages that were uploaded earlier, which the owners may have swept since.
    #[must_use]
    pub fn uploads_pages(self) -> bool {
        self == Self::Long
    }

    /// Whether an attempt is slow, if its code and the fetches of its pages took this long.
    #[must_use]
    pub fn is_slow(self, took: Duration) -> bool {
        match self {
            // Its reservation would expire meanwhile, so it might never commit while another writer is active.
            Self::Short => took >= Duration::from_secs(1),
            Self::Long => true,
        }
    }

    /// After this many slow attempts, a step gives way to the writers that keep committing first.
    #[must_use]
    pub fn slow_attempts_max(self) -> usize {
        match self {
            Self::Short => 1,
            // Its attempt is outdated only if it loses its reservation or its pages, as in a failover. A purge before a
            // refusal ends the step, so the count then starts again.
            Self::Long => 5,
        }
    }
}
