//! Serves listings, and the runs that a backup reads: pages of a listing with their values, in disk order. Other owners
//! confirm a run by the XOR of its digests, its *sum*.
//!
//! Runs are background work, and give way to other clients.

use std::rc::Rc;

use dkvs_core::causal::hlc::WallMs;
use dkvs_core::merkle::EntryHash;
use dkvs_proto::message::client::{List, Listed, Token};
use dkvs_proto::message::run::{OwnRun, RunNames};

use crate::kind::RecordKind;
use crate::replica::listed_names::Names;
use crate::replica::listing_page::Detail;
use crate::replica::{Replica, ReplicaError};

impl Replica {
    /// Lists one page of names. It leaves out registers that expire before `expired_before`, which must be early enough
    /// that every proposer considers them expired.
    ///
    /// # Errors
    /// When the next records cannot be read: another owner has to be asked.
    pub async fn list(
        self: &Rc<Self>,
        list: List,
        names: RunNames,
        detail: Detail,
        expired_before: WallMs,
    ) -> Result<OwnRun, ReplicaError> {
        let listing = async {
            match names {
                RunNames::Keys => self.list_names(list, Names::PlainKeys, detail).await,
                RunNames::Items => self.list_names(list, Names::Items, detail).await,
                RunNames::Registers(db) => self.list_database(list, db, expired_before, detail).await,
            }
        };
        if detail == Detail::Values { self.pieces.next(listing).await } else { listing.await }
    }

    /// The XOR of the digests that a listing has up to the key `until`, or to the end of its range. `None` if one
    /// page does not reach that far, or if only a read can tell whether one of its keys has a value.
    ///
    /// # Errors
    /// The same errors as [`Replica::list`].
    pub async fn sum_run(
        self: &Rc<Self>,
        list: List,
        names: RunNames,
        until: Option<Token>,
        expired_before: WallMs,
    ) -> Result<Option<EntryHash>, ReplicaError> {
        let listing = self.list(list, names, Detail::Digests, expired_before);
        let Listed { mut keys, reached } = self.pieces.next(listing).await?.listed;
        let position = |key: &[u8]| kind_of(names).schema().storage_key(key);
        let until = until.map(|Token(key)| position(&key));
        if let Some(Token(reached)) = reached
            && until.as_ref().is_none_or(|until| position(&reached) < until)
        {
            return Ok(None);
        }
        if let Some(until) = until {
            keys.truncate(keys.partition_point(|listed| position(&listed.key) <= until));
        }
        let add = |sum, digest| (digest != EntryHash::ZERO).then(|| sum ^ digest);
        Ok(keys.iter().map(|listed| listed.fingerprint).try_fold(EntryHash::ZERO, add))
    }
}

fn kind_of(names: RunNames) -> RecordKind {
    match names {
        RunNames::Keys | RunNames::Items => RecordKind::QuorumKey,
        RunNames::Registers(_) => RecordKind::Register,
    }
}
