//! TCP connections that carry one call at a time, for messages that fit neither a datagram nor a [link](crate::link).

pub(crate) mod connections;
pub(crate) mod framing;
pub(crate) mod pool;
