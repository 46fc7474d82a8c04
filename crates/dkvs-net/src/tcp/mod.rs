//! TCP, for messages that do not fit a datagram.

pub(crate) mod connections;
pub(crate) mod framing;
pub(crate) mod pool;
