//! A collection above 1 MiB takes several lines of an export, so that no line is hard to parse.
//!
//! ```text
//!   {"db":1,"key":"l","type":"list","part":[1,2],"elements":["a","b"],"version":N}
//!   {"db":1,"key":"l","type":"list","part":[2,2],"elements":["c"],"version":N}
//! ```
//! The lines follow each other, and count only as a whole.

use dkvs::Bytes;
use dkvs::register::{COLLECTION_LEN_MAX, Collection};

use super::line::{Holds, Line, Part, RegisterLine};
use crate::printable::key_text;

/// A part ends after this many bytes.
const PART_LEN: usize = 512 << 10;

/// What an element counts as, beside its bytes.
const ELEMENT_LEN: usize = 16;

/// Reads the lines of a file, and joins the parts of each collection.
#[derive(Default)]
pub(super) struct Joiner(Option<Unfinished>);

struct Unfinished {
    key: Bytes,
    /// The last line that was read, without its elements.
    last: RegisterLine,
    elements: Collection,
    len: usize,
}

/// Divides a collection into the parts of its lines.
pub(super) fn split(collection: Collection) -> Vec<Collection> {
    match collection {
        Collection::Hash(fields) => {
            chunks(fields, |(name, value)| name.len() + value.len(), Collection::Hash)
        }
        Collection::List(elements) => chunks(elements, Bytes::len, Collection::List),
        Collection::Set(members) => chunks(members, Bytes::len, Collection::Set),
        Collection::SortedSet(members) => chunks(members, |(name, _)| name.len(), Collection::SortedSet),
    }
}

fn chunks<E>(
    elements: Vec<E>,
    len_of: fn(&E) -> usize,
    collection: fn(Vec<E>) -> Collection,
) -> Vec<Collection> {
    let mut parts = Vec::new();
    let mut part = Vec::new();
    let mut len = 0;
    for element in elements {
        if len >= PART_LEN {
            parts.push(collection(std::mem::take(&mut part)));
            len = 0;
        }
        len += ELEMENT_LEN + len_of(&element);
        part.push(element);
    }
    parts.push(collection(part));
    parts
}

impl Joiner {
    /// `None` for a part that is not the last.
    pub(super) fn read(&mut self, line: &[u8]) -> Result<Option<Line>, String> {
        match Line::read(line)? {
            Line::Key { key, holds: Holds::Register(register @ RegisterLine { part: Some(part), .. }) } => {
                self.add(key, register, part)
            }
            line @ (Line::Start(_) | Line::Key { .. } | Line::End) => self.check_end().map(|()| Some(line)),
        }
    }

    /// Fails within a collection.
    pub(super) fn check_end(&self) -> Result<(), String> {
        match &self.0 {
            Some(Unfinished { key, .. }) => Err(format!(
                "the next part of {} is missing: keep its lines together, and in their order",
                key_text(key)
            )),
            None => Ok(()),
        }
    }

    fn add(
        &mut self,
        key: Bytes,
        mut line: RegisterLine,
        Part(number, count): Part,
    ) -> Result<Option<Line>, String> {
        let value = std::mem::take(&mut line.value);
        let elements = Collection::decode(line.kind, &value).ok_or("only a collection has a \"part\"")?;
        let previous = RegisterLine { part: Some(Part(number - 1, count)), value: Bytes::new(), ..line };
        let joined = match self.0.take_if(|unfinished| unfinished.key == key && unfinished.last == previous) {
            Some(mut unfinished) => {
                append(&mut unfinished.elements, elements);
                // Each part begins with its count, which the whole has once.
                Unfinished { last: line, len: unfinished.len + value.len() - size_of::<u32>(), ..unfinished }
            }
            None => {
                self.check_end()?;
                if number > 1 {
                    return Err(format!(
                        "it is part {number} of {}, and the one before is missing",
                        key_text(&key)
                    ));
                }
                Unfinished { key, last: line, elements, len: value.len() }
            }
        };
        let too_long =
            || format!("{} has more than a collection's {COLLECTION_LEN_MAX} bytes", key_text(&joined.key));
        if joined.len > COLLECTION_LEN_MAX {
            return Err(too_long());
        }
        if number < count {
            self.0 = Some(joined);
            return Ok(None);
        }
        let value = joined.elements.encode_large().map_err(|_| too_long())?;
        if value.len() != joined.len {
            return Err(format!("two parts of {} have the same field or member", key_text(&joined.key)));
        }
        Ok(Some(Line::Key {
            key: joined.key,
            holds: Holds::Register(RegisterLine { value, part: None, ..joined.last }),
        }))
    }
}

fn append(all: &mut Collection, part: Collection) {
    match (all, part) {
        (Collection::Hash(all), Collection::Hash(part)) => all.extend(part),
        (Collection::List(all), Collection::List(part)) | (Collection::Set(all), Collection::Set(part)) => {
            all.extend(part);
        }
        (Collection::SortedSet(all), Collection::SortedSet(part)) => all.extend(part),
        _ => unreachable!("all parts have the same type"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn join(parts: &[(&str, &str, &str)]) -> Result<Vec<Line>, String> {
        let mut joiner = Joiner::default();
        let line = |(key, part, member): &(_, _, _)| {
            format!(r#"{{"db":1,"key":"{key}","type":"set","part":[{part}],"elements":["{member}"]}}"#)
        };
        let lines: Vec<_> =
            parts.iter().map(|part| joiner.read(line(part).as_bytes())).collect::<Result<_, _>>()?;
        joiner.check_end().map(|()| lines.into_iter().flatten().collect())
    }

    #[test]
    fn parts_count_only_as_a_whole() {
        let whole = Line::read(br#"{"db":1,"key":"k","type":"set","elements":["a","b"]}"#).unwrap();
        assert_eq!(join(&[("k", "1,2", "b"), ("k", "2,2", "a")]), Ok(vec![whole]));
        let table: [(&[_], _); 6] = [
            (&[("k", "1,2", "a")], "the next part of"),
            (&[("k", "2,2", "a")], "the one before is missing"),
            (&[("k", "1,3", "a"), ("k", "3,3", "b")], "the next part of"),
            (&[("k", "1,2", "a"), ("j", "2,2", "b")], "the next part of"),
            (&[("k", "1,2", "a"), ("k", "2,2", "a")], "the same field or member"),
            (&[("k", "0,2", "a")], "[NUMBER, COUNT]"),
        ];
        for (parts, reason) in table {
            let error = join(parts).unwrap_err();
            assert!(error.contains(reason), "{error}");
        }
    }
}
