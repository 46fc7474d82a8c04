//! Replica-wide metadata: the identity, the keys in use, and the totals.

pub(crate) mod identity;
pub(crate) mod in_use;
pub(crate) mod totals;
