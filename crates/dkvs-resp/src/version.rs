//! The versions of the protocol.

use serde::{Deserialize, Serialize};

/// A connection's protocol version. It starts at 2, and `HELLO 3` switches it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Version {
    /// RESP2.
    #[default]
    Two,
    /// RESP3.
    Three,
}
