//! A collection above 1 MiB is split into *parts*, one line each, so that no line is expensive to parse.
//!
//! ```text
//!   {"db":0,"key":"l","type":"list","part":[1,2],"elements":["a","b"],"version":N}
//!   {"db":0,"key":"l","type":"list","part":[2,2],"elements":["c"],"version":N}
//! ```
//! The parts must be consecutive, and are valid only if all are present.

use dkvs::Bytes;
use dkvs::register::{COLLECTION_LEN_MAX, Kind, VALUE_LEN_MAX};
use dkvs_commands::{Element, StreamElement};

use super::header::Header;
use super::line::{Holds, Line, Part, RegisterLine};
use crate::error::InputError;
use crate::large::{Collector, Keep, Payload, StreamCollector};
use crate::terminal::key_text;

/// Reads the lines of a file, and joins the parts of each collection.
pub(crate) struct Joiner {
    keep: Keep,
    /// The header that applies to the next line.
    pub(crate) header: Header,
    unfinished: Option<Unfinished>,
}

struct Unfinished {
    key: Bytes,
    /// The line that must follow, without its elements.
    next: RegisterLine,
    elements: Joined,
}

/// The elements of the parts so far.
enum Joined {
    Collection(Kind, Box<Collector>),
    Stream(Box<StreamCollector>),
}

/// Fails if a large collection has a field or member twice. This check is too slow for [`Joiner::read`].
pub(crate) async fn check_names(key: &[u8], holds: &Holds) -> Result<(), InputError> {
    if let Holds::Register(register) = holds
        && register.value.has_repeats().await?
    {
        return Err(repeated_name(key));
    }
    Ok(())
}

fn repeated_name(key: &[u8]) -> InputError {
    format!("two parts of {} have the same field or member", key_text(key)).into()
}

fn stream_error(key: &[u8], error: InputError) -> InputError {
    match error {
        InputError::Invalid(reason) => format!("{} is no valid stream: {reason}", key_text(key)).into(),
        InputError::Spool(error) => error.into(),
    }
}

impl Joiner {
    pub(crate) fn new(keep: Keep) -> Self {
        Self { keep, header: Header::default(), unfinished: None }
    }

    /// Parses a line. Returns `None` for a part that is not the last, and for a header in the middle of the file, which
    /// only announces a newer format. If the line is an outline, `values` has its values.
    pub(crate) fn read(&mut self, line: &[u8], values: Option<Bytes>) -> Result<Option<Line>, InputError> {
        let numbers = self.header.line_numbers();
        let line = match values {
            Some(values) => Line::read_outline(line, &values, numbers)?,
            None => Line::read(line, numbers)?,
        };
        match line {
            Line::Key { key, holds: Holds::Register(register @ RegisterLine { part: Some(part), .. }) } => {
                self.add(key, register, part)
            }
            // A stream is checked and encoded only when its parts are joined, so a single line counts as one part.
            Line::Key { key, holds: Holds::Register(register) } if register.kind == Kind::STREAM => {
                self.add(key, register, Part(1, 1))
            }
            Line::Start(header) if header.continues => Ok(None),
            // Other programs may write a large collection in one line.
            Line::Key { key, holds: Holds::Register(register) }
                if register.kind != Kind::STRING && register.value.len() > VALUE_LEN_MAX =>
            {
                self.add(key, register, Part(1, 1))
            }
            line @ (Line::Start(_) | Line::Key { .. } | Line::End) => {
                self.check_end()?;
                if let Line::Start(header) = &line {
                    self.header = header.clone();
                }
                Ok(Some(line))
            }
        }
    }

    /// Fails if a collection still lacks parts.
    pub(crate) fn check_end(&self) -> Result<(), String> {
        match &self.unfinished {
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
    ) -> Result<Option<Line>, InputError> {
        let value = std::mem::replace(&mut line.value, Payload::Flat(Bytes::new()));
        let stream = std::mem::take(&mut line.stream);
        let continued =
            self.unfinished.take_if(|unfinished| unfinished.key == key && unfinished.next == line);
        self.check_end()?;
        let mut elements = match continued {
            Some(unfinished) => unfinished.elements,
            None if number == 1 => Joined::new(line.kind, self.keep),
            None => {
                return Err(format!(
                    "it is part {number} of {}, and the one before is missing",
                    key_text(&key)
                )
                .into());
            }
        };
        elements.add(&key, &value, &stream)?;
        if elements.flat_len() > COLLECTION_LEN_MAX {
            return Err(format!(
                "{} has more than a collection's {COLLECTION_LEN_MAX} bytes",
                key_text(&key)
            )
            .into());
        }
        if number < count {
            let next = RegisterLine { part: Some(Part(number + 1, count)), ..line };
            self.unfinished = Some(Unfinished { key, next, elements });
            return Ok(None);
        }
        let value = elements.finish(&key)?;
        Ok(Some(Line::Key { key, holds: Holds::Register(RegisterLine { value, part: None, ..line }) }))
    }
}

impl Joined {
    fn new(kind: Kind, keep: Keep) -> Self {
        if kind == Kind::STREAM {
            Self::Stream(StreamCollector::new(keep).into())
        } else {
            Self::Collection(kind, Collector::new(kind, keep).into())
        }
    }

    /// Adds a part, which has either a `value` or the elements of a `stream`.
    fn add(&mut self, key: &[u8], value: &Payload, stream: &[StreamElement]) -> Result<(), InputError> {
        match self {
            Self::Collection(kind, collector) => {
                let part = match value {
                    Payload::Flat(bytes) if *kind != Kind::STRING => Element::all_of(*kind, bytes),
                    Payload::Flat(_) | Payload::Large(_) => None,
                };
                for element in part.ok_or_else(|| "only a collection has a \"part\"".to_owned())? {
                    collector.push(element)?;
                }
            }
            Self::Stream(collector) => {
                for element in stream {
                    collector.push(element).map_err(|error| stream_error(key, error))?;
                }
            }
        }
        Ok(())
    }

    fn flat_len(&self) -> usize {
        match self {
            Self::Collection(_, collector) => collector.flat_len(),
            Self::Stream(collector) => collector.flat_len(),
        }
    }

    fn finish(self, key: &[u8]) -> Result<Payload, InputError> {
        match self {
            Self::Collection(_, collector) => collector.finish()?.ok_or_else(|| repeated_name(key)),
            Self::Stream(collector) => collector.finish().map_err(|error| stream_error(key, error)),
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::format::Numbers;

    use super::*;

    fn join(parts: &[(&str, &str, &str)]) -> Result<Vec<Line>, String> {
        let mut joiner = Joiner::new(Keep::Elements);
        let line = |(key, part, member): &(_, _, _)| {
            format!(r#"{{"db":101,"key":"{key}","type":"set","part":[{part}],"elements":["{member}"]}}"#)
        };
        let read = |part| joiner.read(line(part).as_bytes(), None).map_err(|error| error.to_string());
        let lines: Vec<_> = parts.iter().map(read).collect::<Result<_, _>>()?;
        joiner.check_end().map(|()| lines.into_iter().flatten().collect())
    }

    #[test]
    fn a_header_decides_what_the_numbers_after_it_mean() {
        let mut joiner = Joiner::new(Keep::Elements);
        for (format, stored) in [(6, [0, 1, 16]), (7, [32, 33, 16]), (2, [0, 1, 16])] {
            joiner.read(format!(r#"{{"dkvs_export":{format},"ring":""}}"#).as_bytes(), None).unwrap();
            let sections = [0, 1, 16].map(|number| {
                let line = format!(r#"{{"db":{number},"key":"k","value":"v"}}"#);
                let Ok(Some(Line::Key { key, holds })) = joiner.read(line.as_bytes(), None) else { panic!() };
                holds.section(&key).db()
            });
            assert_eq!(sections, stored.map(Some), "{format}");
        }
    }

    #[test]
    fn parts_count_only_as_a_whole() {
        let whole =
            Line::read(br#"{"db":101,"key":"k","type":"set","elements":["a","b"]}"#, Numbers::Present)
                .unwrap();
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
