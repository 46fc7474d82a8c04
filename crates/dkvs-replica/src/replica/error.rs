//! The errors of a replica.

use dkvs_proto::message::Refusal;
use dkvs_storage::StoreError;

/// Why a replica did not carry out a request.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ReplicaError {
    /// Nothing was done.
    #[error("{}", in_words(.0))]
    Refused(Refusal),
    /// The store failed. A change may or may not have happened.
    #[error("storage failed: {0}")]
    Storage(#[from] StoreError),
    /// The record is corrupt and not repaired yet. Nothing was done.
    #[error("the stored record is corrupt, and not repaired yet")]
    Damaged,
}

fn in_words(refusal: &Refusal) -> String {
    if let Refusal::Invalid(reason) = refusal { reason.clone() } else { format!("refused: {refusal:?}") }
}

impl From<Refusal> for ReplicaError {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal)
    }
}

/// Converts the error for the wire.
impl From<ReplicaError> for Refusal {
    fn from(error: ReplicaError) -> Self {
        match error {
            ReplicaError::Refused(refusal) => refusal,
            ReplicaError::Storage(error) => Self::Storage(error.to_string()),
            ReplicaError::Damaged => Self::Damaged,
        }
    }
}
