//! The versions of the protocol.

/// A connection's protocol version. It starts at 2, and `HELLO 3` switches it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Version {
    /// RESP2.
    #[default]
    Two,
    /// RESP3.
    Three,
}
