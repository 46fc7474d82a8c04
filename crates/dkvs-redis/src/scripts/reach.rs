//! The keys that one attempt at a script may touch, and the ways in which its host ends it early.

use std::fmt::Display;

use bytes::Bytes;
use dkvs_transaction::failure::Failure;

use crate::commands::spec::Spec;

/// An error shows at most this many bytes of a key.
const SHOWN_KEY_LEN_MAX: usize = 128;

/// The keys that an attempt may touch.
#[derive(Clone, Copy)]
pub(super) enum Reach<'a> {
    /// All keys of a bundle.
    Bundle,
    /// The one key of a register.
    Key(&'a Bytes),
    /// No key yet. The attempt only finds out which of these declared keys the script needs.
    OneOf(&'a [Bytes]),
}

/// Why an attempt has ended early. The script cannot catch that, and the attempt has no effect.
pub(super) enum Abort {
    /// The script has hit a limit, or needs a feature that DKVS lacks. Its client gets this error, unless the script
    /// can run again with higher limits, as a long step.
    Refused(Failure),
    /// The script has touched this one of its declared keys, and must run again on that key's register.
    NeedsKey(Bytes),
    /// The attempt has missed pages, and has used up its budget for discovering more. It must run again once they are
    /// fetched.
    NeedsPages,
}

impl Reach<'_> {
    /// Ends the attempt unless its working copy has this key.
    pub(super) fn touch(self, key: &Bytes) -> Result<(), Abort> {
        match self {
            Self::Bundle => Ok(()),
            Self::Key(own) if own == key => Ok(()),
            Self::Key(own) => Err(beyond_its_key(format_args!(
                "this one has touched '{}' and '{}'",
                shown(own),
                shown(key)
            ))),
            Self::OneOf(declared) if declared.contains(key) => Err(Abort::NeedsKey(key.clone())),
            Self::OneOf(_) => Err(beyond_its_key(format_args!("'{}' is not among its KEYS", shown(key)))),
        }
    }

    /// Refuses a command that needs other registers, whatever its keys are.
    pub(super) fn refuse(self, spec: &Spec) -> Abort {
        match self {
            Self::Bundle => Abort::Refused(Failure::ACROSS_DATABASES),
            Self::Key(_) | Self::OneOf(_) => {
                beyond_its_key(format_args!("{} reaches beyond that key", spec.name.to_uppercase()))
            }
        }
    }
}

/// Refuses a script outside a bundle that needs more than one key.
fn beyond_its_key(reason: impl Display) -> Abort {
    Abort::Refused(Failure::several_keys(format_args!(
        "a script may touch only one key here, which it declares, and {reason}. It had no effect"
    )))
}

fn shown(key: &[u8]) -> impl Display {
    String::from_utf8_lossy(&key[..key.len().min(SHOWN_KEY_LEN_MAX)])
}
