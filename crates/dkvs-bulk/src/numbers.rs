//! Tells the user under which numbers the keys of a file appear in a cluster, and asks what depends on these numbers.

use dkvs::{Client, Numbering, OldNumbers, ServerName};
use dkvs_core::keyspace::Keyspace;
use dkvs_core::membership::features::NUMBERING_PROTOCOL;
use futures::future::join_all;

use crate::error::Error;
use crate::terminal::note;

/// What depends on the numbers 0 to 15 at each server. Fails unless all answer, because a server that returns would
/// apply its `evict_from` to other keys.
pub async fn old_numbers(client: &Client) -> Result<Vec<(ServerName, OldNumbers)>, Error> {
    let ring = client.ring();
    let ask = async |name: &ServerName| client.old_numbers(name).await.map(|report| (name.clone(), report));
    let answers = join_all(ring.servers().iter().map(|entry| ask(&entry.name))).await;
    // If all fail, the cause is the client's role or its network.
    let has_answer = answers.iter().any(Result::is_ok);
    match answers.into_iter().collect() {
        Ok(reports) => Ok(reports),
        Err(error) if has_answer => Err(Error::NotChanged(format!(
            "{error}. The numbering changes only while each server answers: start it, or remove it with \
             'dkvs-client cluster remove --lost'"
        ))),
        Err(error) => Err(Error::Cluster(error)),
    }
}

/// Why the keys of a bundle cannot be written to a cluster with the old numbering.
pub(crate) fn no_number(client: &Client) -> String {
    let is_upgraded = client.ring().features().speaks(NUMBERING_PROTOCOL);
    let run = if is_upgraded { "Run" } else { "Upgrade all servers, and run" };
    format!(
        "it is a bundle, and would have no number here, because this cluster has the old numbering. {run} \
         'dkvs-client cluster renumber' first"
    )
}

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
