//! Remedies for storage errors, appended to their messages.

use anyhow::anyhow;
use dkvs_migrate::{CopyError, MigrationError};
use dkvs_storage::{DataDirError, StoreError};

/// Appends a solution if the error's own message has none. That message already includes its cause.
pub(crate) fn with_advice(error: DataDirError) -> anyhow::Error {
    let advice = match &error {
        DataDirError::Io { .. } => "; check the path and its permissions, or choose another with --data-dir",
        DataDirError::InUse { .. } => "; stop it, or choose another directory with --data-dir",
        DataDirError::Garbage { .. } => "; restore the file, or start with an empty directory",
        DataDirError::Store(error) => store_advice(error),
        DataDirError::OwnedByOther { .. }
        | DataDirError::NotADataDir { .. }
        | DataDirError::NewerFormat { .. }
        | DataDirError::OlderFormat { .. }
        | DataDirError::NoDataDir { .. } => "",
    };
    anyhow!("{error}{advice}")
}

pub(crate) fn with_migration_advice(error: MigrationError) -> anyhow::Error {
    let advice = match error {
        MigrationError::DataDir(error) => return with_advice(error),
        MigrationError::Store(ref error)
        | MigrationError::NotCopied { error: CopyError::Store(ref error), .. } => store_advice(error),
        MigrationError::NotCopied { error: CopyError::DiskFull { .. }, .. } => {
            "; make space, or start with an empty directory: other servers have copies"
        }
        MigrationError::TooOld { .. } | MigrationError::MarkedKey { .. } => "",
    };
    anyhow!("{error}{advice}")
}

pub(crate) fn with_store_advice(error: StoreError) -> anyhow::Error {
    anyhow!("{error}{}", store_advice(&error))
}

pub(crate) fn store_advice(error: &StoreError) -> &'static str {
    match error {
        StoreError::Corrupt { .. } => {
            "; keep the data directory for inspection, and start with an empty one: other servers have copies"
        }
        StoreError::Io { .. } if error.is_shortage() => "; make space on the disk, or allow more open files",
        StoreError::Io { .. } => "; check the path and its permissions",
        StoreError::InUse { .. } => "; stop the other process",
        // A compaction can fail while the server starts.
        StoreError::Poisoned { .. } | StoreError::Unknown { .. } => {
            "; if it fails again, start with an empty directory: other servers have copies"
        }
        StoreError::Refused { .. } | StoreError::Closed => "",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_store_that_fails_during_the_start_has_a_remedy() {
        let reason = || "a compaction failed".into();
        for error in [StoreError::Poisoned { reason: reason() }, StoreError::Unknown { reason: reason() }] {
            assert!(store_advice(&error).contains("an empty directory"), "{error}");
        }
    }
}
