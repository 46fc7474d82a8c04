//! The name of a register, for the library's calls and those of Redis clients.

use std::fmt;

/// The name of a register.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Name {
    /// The database.
    pub db: u8,
    /// The key.
    pub key: String,
}

impl fmt::Debug for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.db, self.key)
    }
}
