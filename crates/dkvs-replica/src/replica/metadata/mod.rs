//! Replica-wide metadata: the identity, the keys in use, notes, and the totals.

pub(crate) mod identity;
pub(crate) mod in_use;
pub(super) mod notes;
pub(crate) mod totals;
