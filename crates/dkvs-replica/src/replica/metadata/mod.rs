//! Replica-wide metadata: the identity in this server's dots, the keys in use, named notes such as the view, and the
//! totals of keys and bytes.

pub(crate) mod identity;
pub(crate) mod in_use;
pub(super) mod notes;
pub(crate) mod totals;
