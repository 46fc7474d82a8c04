//! `SORT` in a bundle, where `BY`, `GET` and `STORE` reach other keys.

use bytes::Bytes;
use dkvs_core::register::{Kind, Value};

use super::beyond_change;
use crate::collections::flat::{Element, Flat};
use crate::collections::sort::{OtherKeys, Sort, score};
use crate::collections::table::Table;
use crate::command::Command;
use crate::error::{CommandError, ParseError};
use crate::events::Event;
use crate::items::{BULK_OVERHEAD, Item, Items};
use crate::reply::{Reply, Shape};
use crate::transaction::WorkingCopy;

/// The memory of a key that the command has looked up, beside its bytes.
const TOUCHED_KEY_LEN: usize = 128;

/// A `SORT` or `SORT_RO` that names other keys.
pub struct SortAcross<'a> {
    key: &'a Bytes,
    sort: Sort,
    others: OtherKeys<'a>,
    looked_up_len: usize,
}

/// An element with what it sorts by.
#[derive(PartialEq, PartialOrd)]
struct Weighted<'a> {
    score: f64,
    text: Option<Bytes>,
    name: &'a [u8],
}

impl<'a> SortAcross<'a> {
    /// `name` is in lower case. `None` if the command needs only its own key.
    ///
    /// # Errors
    /// For wrong options.
    pub fn parse(name: &str, key: &'a Bytes, options: &'a [Bytes]) -> Result<Option<Self>, ParseError> {
        let (sort, others) = Sort::parse_all(name, options)?;
        Ok(if others.is_empty() { None } else { Some(Self { key, sort, others, looked_up_len: 0 }) })
    }

    /// Whether it has `STORE`.
    #[must_use]
    pub fn writes(&self) -> bool {
        self.others.store.is_some()
    }

    /// Runs the sort on a bundle.
    ///
    /// # Errors
    /// The errors of Redis, or a limit of DKVS.
    pub fn run(mut self, bundle: &mut WorkingCopy<'_>) -> Result<Reply, ParseError> {
        let value = bundle.flat_value(self.key, bundle.limits().sources_len_max)?;
        let table = Table::of(value.as_ref(), &[Kind::LIST, Kind::SET, Kind::SORTED_SET])?.checked()?;
        let sorted = self.sorted(bundle, table)?;
        let own = Bytes::from_static(b"#");
        let patterns = if self.others.gets.is_empty() { vec![&own] } else { self.others.gets.clone() };
        let mut results = Vec::new();
        for name in sorted.into_iter().skip(self.sort.offset).take(self.sort.count.unwrap_or(usize::MAX)) {
            for pattern in &patterns {
                results.push(self.look_up(bundle, pattern, name)?);
            }
        }
        let Some(target) = self.others.store else {
            let items = results.iter().map(|result| result.as_deref().map_or(Item::Nil, Item::Bulk));
            return Ok(Reply::Items(Shape::Array, Items::pack_within(items, bundle.limits().reply_len_max)?));
        };
        let elements = results.iter().map(|result| Element::named(result.as_deref().unwrap_or_default()));
        let bytes =
            Flat::encode(Kind::LIST, elements, bundle.limits().result_len_max).map_err(beyond_change)?;
        let value = bytes.map(|bytes| Value { kind: Kind::LIST, bytes, expires: None });
        bundle.store(target, value, Event::of('l', "sortstore"))?;
        Ok(Reply::length(results.len()))
    }

    fn sorted<'t>(
        &mut self,
        bundle: &mut WorkingCopy<'_>,
        table: Table<'t>,
    ) -> Result<Vec<&'t [u8]>, ParseError> {
        let mut names: Vec<_> = table.all()?.map(|element| element.name).collect();
        if !self.sort.keeps_order {
            let weighted = names.into_iter().map(|name| self.weigh(bundle, name));
            let mut weighted = weighted.collect::<Result<Vec<_>, _>>()?;
            weighted.sort_by(|a, b| a.partial_cmp(b).expect("no score is NaN"));
            names = weighted.into_iter().map(|element| element.name).collect();
        } else if table.kind() == Kind::SET {
            // A set has no order of its own. Redis stores it by name.
            names.sort_unstable();
        }
        if self.sort.is_descending {
            names.reverse();
        }
        Ok(names)
    }

    fn weigh<'t>(
        &mut self,
        bundle: &mut WorkingCopy<'_>,
        name: &'t [u8],
    ) -> Result<Weighted<'t>, ParseError> {
        let text = self.look_up(bundle, self.others.by.map_or(&b"#"[..], |by| by), name)?;
        if self.sort.is_textual {
            return Ok(Weighted { score: 0.0, text, name });
        }
        let score = text.as_deref().map_or(Some(0.0), score).filter(|score| !score.is_nan());
        Ok(Weighted { score: score.ok_or(CommandError::NotSortable)?, text: None, name })
    }

    /// Resolves a `BY` or `GET` pattern for an element, which replaces the pattern's first `*`. What follows `->` is a
    /// hash field, and `#` is the element itself.
    fn look_up(
        &mut self,
        bundle: &mut WorkingCopy<'_>,
        pattern: &[u8],
        element: &[u8],
    ) -> Result<Option<Bytes>, ParseError> {
        self.looked_up_len += TOUCHED_KEY_LEN + pattern.len() + element.len();
        if self.looked_up_len > bundle.limits().looked_up_len_max {
            return Err(CommandError::ReadTooLarge.into());
        }
        let Some(star) = pattern.iter().position(|byte| *byte == b'*') else {
            return Ok(if pattern == b"#" { Some(Bytes::copy_from_slice(element)) } else { None });
        };
        let rest = &pattern[star + 1..];
        let (suffix, command) = match rest.windows(3).position(|bytes| bytes.starts_with(b"->")) {
            Some(arrow) => {
                (&rest[..arrow], Command::parse(b"hget", &[Bytes::copy_from_slice(&rest[arrow + 2..])])?)
            }
            None => (rest, Command::parse(b"get", &[])?),
        };
        match bundle.try_run(&[&pattern[..star], element, suffix].concat().into(), &command) {
            Ok(Reply::Bulk(found)) => {
                self.looked_up_len += BULK_OVERHEAD + found.len();
                Ok(Some(found))
            }
            Ok(_) | Err(CommandError::WrongType | CommandError::KeyTooLong) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }
}
