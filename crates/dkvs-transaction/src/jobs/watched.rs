//! What `WATCH` has seen, and whether that still holds at `EXEC`.

use bytes::Bytes;
use dkvs_commands::transaction::WorkingCopy;
use dkvs_proto::wire;
use serde::{Deserialize, Serialize};

use super::Surroundings;
use crate::failure::{Failure, FailureKind};
use crate::jobs::absent_keys::Moment;

/// In a bundle, this kind of failure closes the connection. A nil would claim that another client has written the key.
const FORGOTTEN: Failure = Failure::of(
    FailureKind::Unavailable,
    "TRYAGAIN nothing was done: the database's writer cannot tell whether an absent key was written since its WATCH",
);

/// What a connection watches.
#[derive(Clone, Serialize, Deserialize)]
pub enum Watched {
    /// The version of a register.
    Version(u64),
    /// Keys of a bundle.
    Keys(Vec<WatchedKey>),
}

/// A key of a bundle, as `WATCH` has found it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct WatchedKey {
    /// The key's name.
    #[serde(with = "wire::bytes")]
    pub name: Bytes,
    seen: Seen,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
enum Seen {
    /// The key had this revision, which its next write changes.
    Revision(u64),
    /// The key was absent, and the writer [remembers](super::absent_keys) it.
    AbsentSince(Moment),
    /// The key was absent in this version of a bundle without a writer.
    AbsentIn(u64),
}

impl Watched {
    /// Whether nobody has written what is watched.
    pub(super) fn holds(
        &self,
        copy: &mut WorkingCopy<'_>,
        surroundings: &Surroundings<'_>,
    ) -> Result<bool, Failure> {
        let keys = match self {
            Self::Version(version) => return Ok(has_version(*version, copy, surroundings)),
            Self::Keys(keys) => keys,
        };
        // All keys are looked up, so that one fetch brings their pages.
        let verdicts: Vec<_> =
            keys.iter().map(|key| key.holds(copy, surroundings)).collect::<Result<_, _>>()?;
        if verdicts.contains(&Some(false)) {
            Ok(false)
        } else if verdicts.contains(&None) {
            Err(FORGOTTEN)
        } else {
            Ok(true)
        }
    }
}

impl WatchedKey {
    pub(super) fn of(
        name: &Bytes,
        copy: &mut WorkingCopy<'_>,
        surroundings: &Surroundings<'_>,
    ) -> Result<Self, Failure> {
        let seen = match (copy.revision(name)?, surroundings.absent_keys) {
            (Some(revision), _) => Seen::Revision(revision),
            (None, Some(absent_keys)) => Seen::AbsentSince(absent_keys.watch(name)),
            (None, None) => Seen::AbsentIn(surroundings.version),
        };
        Ok(Self { name: name.clone(), seen })
    }

    /// `None` if nobody knows.
    fn holds(
        &self,
        copy: &mut WorkingCopy<'_>,
        surroundings: &Surroundings<'_>,
    ) -> Result<Option<bool>, Failure> {
        Ok(match (self.seen, copy.revision(&self.name)?) {
            (Seen::Revision(watched), revision) => Some(revision == Some(watched)),
            (Seen::AbsentSince(_) | Seen::AbsentIn(_), Some(_)) => Some(false),
            (Seen::AbsentSince(moment), None) => {
                surroundings.absent_keys.and_then(|absent_keys| absent_keys.is_unwritten(&self.name, moment))
            }
            // The claim of the present writer has changed the version, too.
            (Seen::AbsentIn(_), None) if surroundings.absent_keys.is_some() => None,
            (Seen::AbsentIn(version), None) => Some(has_version(version, copy, surroundings)),
        })
    }
}

fn has_version(version: u64, copy: &WorkingCopy<'_>, surroundings: &Surroundings<'_>) -> bool {
    version == surroundings.version && !copy.is_changed()
}
