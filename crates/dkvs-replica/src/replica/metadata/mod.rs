//! Facts about all entries of a replica. Each changes in the same commit as the entries.

pub(crate) mod identity;
pub(crate) mod in_use;
pub(crate) mod totals;
