//! Tells the user under which numbers the keys of a file appear in a cluster.

use dkvs::Numbering;
use dkvs_core::keyspace::Keyspace;

use crate::terminal::note;

/// Why the keys of a bundle cannot be written to a cluster with the old numbering.
pub(crate) const NO_NUMBER: &str = "it is a bundle, and would have no number here, because this cluster has the old \
    numbering. Upgrade all servers, and run 'dkvs-client cluster renumber' first";

/// Names the database that has these keys in the cluster, unless that is the one that had them in the file.
pub(crate) fn note_number(keyspace: Keyspace, in_file: u8, numbering: Numbering) {
    if let Some(number) = numbering.number(keyspace)
        && numbering != Numbering::Undecided
        && numbering.keyspace(in_file) != Some(keyspace)
    {
        let keys = match keyspace {
            Keyspace::Quorum => "the file's quorum keys".into(),
            Keyspace::Registers(_) | Keyspace::Bundle(_) => {
                format!("the keys of the file's database {in_file}")
            }
        };
        note(&format!("Redis clients find {keys} in database {number}"));
    }
}
