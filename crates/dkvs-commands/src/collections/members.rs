//! Converts between collections and the *members* of a [record that merges](dkvs_core::merging), each a name and a
//! value, and turns commands into edits of those members.
//!
//! The value of a member is that of a hash's field, the bits of a score, or empty in a set.

use bytes::Bytes;
use dkvs_core::limits::{ELEMENTS_MAX, PARTS_LEN_MAX};
use dkvs_core::merging::{Editor, Member};
use dkvs_core::register::{Kind, Value};

use super::command::{CollectionCommand, Operation};
use super::flat::{Element, Flat};
use super::hashes::HashCommand;
use super::plain::{Collection, last_of_each_name};
use super::sets::SetCommand;
use super::sorted_sets::SortedSetCommand;
use crate::error::CommandError;
use crate::reply::Class;

/// Limit on the elements of a collection that is stored whole, as by a restore. It is higher than the limit for edits,
/// because merges may have grown the collection beyond that.
const STORED_ELEMENTS_MAX: usize = PARTS_LEN_MAX / 4;

/// What a command does, in a form that can merge with concurrent edits.
enum Intent<'a> {
    Read,
    /// Writes these names.
    Insert(Vec<&'a [u8]>),
    Add(&'a [u8], i64),
    Remove,
}

impl CollectionCommand {
    pub(crate) fn merges(&self) -> bool {
        self.intent().is_some()
    }

    pub(crate) fn adds(&self) -> bool {
        matches!(self.intent(), Some(Intent::Insert(_) | Intent::Add(..)))
    }

    /// The field and the amount, if it is an increment.
    pub(crate) fn increment(&self) -> Option<(&[u8], i64)> {
        if let Some(Intent::Add(field, by)) = self.intent() { Some((field, by)) } else { None }
    }

    /// Makes `HDEL`, `SREM` or `ZREM` also remove those of its names that have expired. The record still holds them,
    /// but the command does not see them.
    pub(crate) fn remove_expired(&self, editor: &mut Editor<'_>) {
        let (kind, names) = match &*self.operation {
            Operation::Hash(HashCommand::Delete(names)) => (Kind::HASH, names),
            Operation::Set(SetCommand::Remove(names)) => (Kind::SET, names),
            Operation::SortedSet(SortedSetCommand::Remove(names)) => (Kind::SORTED_SET, names),
            Operation::Hash(_)
            | Operation::Set(_)
            | Operation::SortedSet(_)
            | Operation::Sort(_)
            | Operation::List(_)
            | Operation::Stream(_)
            | Operation::Store(..) => return,
        };
        editor.remove_expired(kind, &names.words().collect());
    }

    /// Repeats on a record what the command has done to its value.
    pub(crate) fn write_intent(
        &self,
        editor: &mut Editor<'_>,
        before: Option<&Value>,
        after: &Value,
    ) -> Result<(), CommandError> {
        let kind = after.kind;
        let len_before = len_of(before)?;
        let after = Flat::open(kind, &after.bytes)?;
        match self.intent() {
            Some(Intent::Insert(names)) => {
                let written =
                    names.into_iter().filter_map(|name| after.position(name)).map(|at| after.entry(at));
                editor.insert(
                    kind,
                    last_of_each_name(written).into_iter().map(|element| member(kind, element)).collect(),
                );
            }
            Some(Intent::Add(name, by)) => editor.add(kind, name, by),
            Some(Intent::Remove) if after.len() < len_before => {
                editor.remove(kind, |name| after.position(name).is_none());
            }
            Some(Intent::Remove | Intent::Read) | None => {}
        }
        Ok(())
    }

    /// The command's intent. `None` if it needs consensus.
    fn intent(&self) -> Option<Intent<'_>> {
        match &*self.operation {
            Operation::Hash(HashCommand::Set { pairs, .. }) => {
                Some(Intent::Insert(pairs.words().step_by(2).collect()))
            }
            Operation::Set(SetCommand::Add(members)) => Some(Intent::Insert(members.words().collect())),
            Operation::SortedSet(SortedSetCommand::Add(members, flags)) if flags.only_sets() => {
                Some(Intent::Insert(members.words().collect()))
            }
            Operation::Hash(HashCommand::Add(field, by)) => Some(Intent::Add(field, *by)),
            Operation::Hash(HashCommand::Delete(_))
            | Operation::Set(SetCommand::Remove(_))
            | Operation::SortedSet(SortedSetCommand::Remove(_) | SortedSetCommand::RemoveRange(_)) => {
                Some(Intent::Remove)
            }
            Operation::Hash(_) | Operation::Set(_) | Operation::SortedSet(_) | Operation::Sort(_) => {
                if self.class() == Class::Read { Some(Intent::Read) } else { None }
            }
            Operation::List(_) | Operation::Stream(_) | Operation::Store(..) => None,
        }
    }
}

/// Refuses a change that leaves a collection with too many elements, unless it has not added any.
pub(crate) fn check_growth(before: Option<&Value>, after: Option<&Value>) -> Result<(), CommandError> {
    if len_of(after)? > ELEMENTS_MAX.max(len_of(before)?) {
        return Err(CommandError::MergingFull);
    }
    Ok(())
}

fn len_of(collection: Option<&Value>) -> Result<usize, CommandError> {
    collection.map_or(Ok(0), |value| Flat::open(value.kind, &value.bytes).map(Flat::len))
}

/// The bytes of a value with these members. `None` if there are none.
pub(crate) fn encode(kind: Kind, mut members: Vec<Member>) -> Option<Bytes> {
    if kind == Kind::STRING {
        return members.pop().map(|counter| counter.value);
    }
    let mut elements: Vec<_> = members.iter().map(|member| element(kind, member)).collect();
    Element::sort(kind, &mut elements);
    Flat::encode(kind, elements, usize::MAX).ok()?
}

/// The members of a collection that a client has encoded.
pub(crate) fn decode(Value { kind, bytes, .. }: &Value) -> Result<Vec<Member>, CommandError> {
    let flat = Flat::open(*kind, bytes)?;
    if flat.len() > STORED_ELEMENTS_MAX {
        return Err(CommandError::MergingFull);
    }
    Collection::decode(*kind, bytes).ok_or(CommandError::Malformed)?;
    Ok(flat.all().map(|element| member(*kind, element)).collect())
}

fn member(kind: Kind, element: Element<'_>) -> Member {
    let score = element.score.to_be_bytes();
    let value = if kind == Kind::SORTED_SET { &score } else { element.value };
    Member { name: Bytes::copy_from_slice(element.name), value: Bytes::copy_from_slice(value) }
}

fn element(kind: Kind, Member { name, value }: &Member) -> Element<'_> {
    match kind {
        Kind::HASH => Element::field(name, value),
        Kind::SORTED_SET => {
            let score = value.first_chunk().map(|bits| f64::from_be_bytes(*bits));
            Element::scored(name, score.filter(|score| !score.is_nan()).unwrap_or_default())
        }
        _ => Element::named(name),
    }
}
