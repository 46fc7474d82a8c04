//! What a batch needs of its writer's term.

use std::sync::Arc;

use crate::jobs::absent_keys::AbsentKeys;
use crate::relay::Sessions;

/// The time from a front end's claim until it resigns. Each batch has its own clone.
#[derive(Clone)]
pub(crate) struct Term {
    /// The version that the claim has made.
    pub(crate) version: u64,
    pub(crate) sessions: Arc<Sessions>,
    pub(crate) absent_keys: AbsentKeys,
}

impl Term {
    /// The term for the batch that follows the one that has this clone.
    pub(crate) fn successor(&self) -> Self {
        Self { absent_keys: self.absent_keys.successor(), sessions: self.sessions.clone(), ..*self }
    }
}
