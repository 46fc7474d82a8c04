//! UDP: packs messages into datagrams, and unpacks them.

pub(crate) mod datagrams;
pub(crate) mod outbox;
pub(crate) mod path_mtu;
