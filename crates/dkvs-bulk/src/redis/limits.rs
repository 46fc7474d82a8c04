//! Which keys of Redis the cluster accepts.

use dkvs::ClientConfig;
use dkvs::register::{COLLECTION_LEN_MAX, Kind, STRING_LEN_MAX};
use dkvs_core::register::ELEMENT_LEN_MAX;

/// The two kinds of keys, with their limits. Methods that return a *reason* complete the sentence "left out 3 keys, …".
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Keyspace {
    Quorum,
    Registers,
}

impl Keyspace {
    pub(super) fn takes(self, kind: Kind) -> bool {
        self.is_registers() || kind == Kind::STRING
    }

    pub(super) fn is_registers(self) -> bool {
        matches!(self, Self::Registers)
    }

    pub(super) fn value_len_max(self, kind: Kind) -> usize {
        match self {
            Self::Quorum => ClientConfig::default().value_len_max,
            Self::Registers if kind == Kind::STRING => STRING_LEN_MAX,
            Self::Registers => COLLECTION_LEN_MAX,
        }
    }

    /// The reason for a value that is too long.
    pub(super) fn too_long(self, kind: Kind) -> String {
        format!("whose values have more than {} bytes", self.value_len_max(kind))
    }

    /// The reason why no key can have this name, if there is one.
    pub(super) fn misfit_of_name(self, key: &[u8]) -> Option<String> {
        let names = match self {
            _ if dkvs::check_key(key).is_ok() => return None,
            Self::Registers if key.is_empty() => return None,
            Self::Registers => "too long",
            Self::Quorum => "empty or too long",
        };
        Some(format!("whose names are {names}"))
    }
}

/// The reason for a collection with an element that is too long.
pub(super) fn long_element() -> String {
    format!("which have an element of more than {ELEMENT_LEN_MAX} bytes")
}
