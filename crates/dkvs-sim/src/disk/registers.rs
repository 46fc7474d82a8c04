//! The registers and the vote counters on a disk.

use std::collections::BTreeMap;

use bytes::Bytes;
use dkvs_core::membership::view::DiskId;
use dkvs_core::register::Round;
use dkvs_fake_disk::{Entries, LOST, Tree, UNREADABLE};
use dkvs_proto::register::Accepted;
use dkvs_replica::registers::VoteNote;
use dkvs_storage::Keyspace;

use super::Disk;
use crate::faults::Spoil;
use crate::history::registers::{Held, Name};
use crate::plan::KEY_PREFIX;
use crate::seed::pick;

impl Disk {
    /// Returns the copies of clients' registers.
    pub(crate) fn registers(&self) -> BTreeMap<Name, Held> {
        copies(&self.lock().visible).map(|(_, name, value)| (name, held(value))).collect()
    }

    /// Returns the synced state of a register, if it is sound and has a value.
    pub(crate) fn synced_value(&self, register: &Name) -> Option<Bytes> {
        let platter = self.lock();
        let (_, _, state) = copies(&platter.synced).find(|(_, name, _)| name == register)?;
        matches!(held(state), Held::Value(_)).then(|| state.clone())
    }

    /// Returns the highest round that the disk has promised.
    pub(crate) fn promise(&self) -> Round {
        note(&self.lock().visible).highest.promise
    }

    /// Returns whether a register lies in a block of which not even the keys can be read.
    pub(crate) fn has_lost_name(&self, register: &Name) -> bool {
        copies(&self.lock().visible).any(|(_, name, value)| name == *register && value == UNREADABLE)
    }

    /// Damages the copy of some register, if there is one. Returns the register.
    pub(crate) fn spoil_register(&self, how: Spoil) -> Option<Name> {
        let mut platter = self.lock();
        let places: Vec<_> = copies(&platter.visible).map(|(place, name, _)| (place.clone(), name)).collect();
        let (place, name) = (!places.is_empty()).then(|| pick(&places, &mut platter.random))?;
        match how {
            Spoil::Flipped => platter.flip(place),
            Spoil::Unreadable => platter.spoil(place, Bytes::from_static(UNREADABLE)),
            Spoil::Lost => platter.spoil(place, Bytes::from_static(LOST)),
        }
        Some(name.clone())
    }

    /// Returns the disk's own vote counter.
    pub(crate) fn votes(&self) -> u64 {
        note(&self.lock().visible).counter
    }

    /// Returns the highest vote counter of another disk that this one would still know after a power cut.
    pub(crate) fn has_heard_of(&self, other: Option<DiskId>) -> u64 {
        let heard = note(&self.lock().synced).heard;
        heard.into_iter().find(|(disk, _)| Some(*disk) == other).map_or(0, |(_, counter)| counter)
    }
}

/// Describes a write to the keyspace of registers, for the trace.
pub(super) fn in_words(place: &[u8], value: Option<&Bytes>) -> String {
    let state = value.map(|value| {
        Accepted::read(value.clone()).map(|accepted| {
            let (head, state) = (accepted.head(), accepted.state());
            let value =
                state.value.map(|value| (value.bytes.slice(..value.bytes.len().min(16)), value.expires));
            let listed: Vec<_> = state.changes.iter().rev().take(3).map(|change| change.op).collect();
            let mark = if head.is_damaged { "damaged, " } else { "" };
            format!(
                "{mark}ballot {}, version {}, {value:?}, last of {} listed: {listed:?}",
                head.ballot,
                head.version,
                state.changes.len()
            )
        })
    });
    match name(place).zip(state) {
        Some((name, Ok(state))) => format!("register {name:?} = {state}"),
        Some((name, Err(error))) => format!("register {name:?} is unreadable: {error}"),
        None => format!("register {:?} is removed", name(place)),
    }
}

fn copies(tree: &Tree) -> impl Iterator<Item = (&(Keyspace, Bytes), Name, &Bytes)> {
    let entries = tree.range((Keyspace::Registers, Bytes::new())..);
    let entries = entries.take_while(|((keyspace, _), _)| *keyspace == Keyspace::Registers);
    let named = entries.filter_map(|(place, value)| Some((place, name(&place.1)?, value)));
    named.filter(|(_, name, _)| name.key.starts_with(KEY_PREFIX) || name.is_bundled())
}

/// A register's place is its partition, its database and its key.
fn name(place: &[u8]) -> Option<Name> {
    let (&db, key) = place.get(2..)?.split_first()?;
    Some(Name { db, key: String::from_utf8_lossy(key).into_owned() })
}

fn held(value: &Bytes) -> Held {
    match Accepted::read(value.clone()).ok().map(|accepted| accepted.head()).filter(|head| !head.is_damaged) {
        Some(head) if head.kind.is_some() => Held::Value(head.ballot),
        Some(head) => Held::Tombstone(head.ballot, head.time / 1_000),
        None => Held::Damaged,
    }
}

fn note(tree: &Tree) -> VoteNote {
    VoteNote::read(&Entries(tree)).expect("no fault damages this note").unwrap_or_default()
}
