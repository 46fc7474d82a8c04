//! Cache misses in flight.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use dkvs_proto::register::Accepted;
use dkvs_storage::{Contents, Keyspace, StoreError};
use tokio::sync::oneshot;

use super::ReplicaError;
use super::corruption::Remains;
use crate::disk::entry::Stored;
use crate::disk::pages::{Corrupt, or_corrupt};
use crate::disk::{place_of, register};

/// A record by its key, a register by its name, or a hint by its storage key.
pub(super) type LoadTarget = (Keyspace, Bytes);

type LoadWaiters = Vec<oneshot::Sender<Result<(), ReplicaError>>>;

#[derive(Default)]
pub(super) struct Loading {
    pub(super) waiting: BTreeMap<LoadTarget, LoadWaiters>,
    /// Entries that are read next.
    pub(super) next: VecDeque<LoadTarget>,
    pub(super) is_under_way: bool,
}

pub(super) enum Found {
    Record(Stored),
    Corrupt(Remains),
    Hint(Bytes),
    Register(Result<Bytes, Corrupt>),
}

impl Found {
    pub(super) fn len(&self) -> usize {
        match self {
            Self::Record(stored) => stored.len(),
            Self::Corrupt(Remains { bytes, .. }) | Self::Hint(bytes) | Self::Register(Ok(bytes)) => {
                bytes.len()
            }
            Self::Register(Err(_)) => 0,
        }
    }

    pub(super) fn look_up(contents: &dyn Contents, (keyspace, key): &LoadTarget) -> Result<Self, StoreError> {
        if *keyspace == Keyspace::Hints {
            let read = or_corrupt(contents.get(Keyspace::Hints, key))?;
            // A single byte is never a valid hint, so it marks the hint as corrupt.
            return Ok(Self::Hint(read.map_or(Bytes::from_static(&[0]), Option::unwrap_or_default)));
        }
        if *keyspace == Keyspace::Registers {
            let verified = |bytes: Bytes| {
                Accepted::read(bytes.clone()).map(|_| bytes).map_err(|error| Corrupt(error.to_string()))
            };
            let read = or_corrupt(contents.get(Keyspace::Registers, &register::place_of(key)))?;
            return Ok(Self::Register(read.and_then(|found| found.map_or(Ok(Bytes::new()), verified))));
        }
        let place = place_of(key);
        let (bytes, corruption) = match or_corrupt(contents.get(Keyspace::Records, &place))? {
            Ok(None) => return Ok(Self::Record(Stored::NOTHING)),
            Ok(Some(bytes)) => match Stored::read(bytes.clone()) {
                Ok(stored) => return Ok(Self::Record(stored)),
                Err(error) => (bytes, Corrupt(error.to_string())),
            },
            Err(corruption) => (Bytes::new(), corruption),
        };
        Remains::find(contents, &place, bytes, corruption).map(Self::Corrupt)
    }
}
