//! Opens registers and the keys of bundles, with the commands that a Redis client would send. All commands for one page
//! of results run on the same snapshot, a `RegisterVersion`.

use std::slice;

use bytes::Bytes;
use dkvs_commands::{Command, Contender, Item, Items, Reply, Shape, double_text};
use dkvs_core::register::{Kind, Value};
use dkvs_driver::error::Error;
use dkvs_proto::page::Descriptor;

use super::contents::{Contents, ContentsPage, Sibling};
use super::summary::{KeyKind, Summary, unreadable};
use super::version::{RegisterVersion, command};
use super::{Paging, no_lookup_in, parse_cursor};

impl RegisterVersion {
    pub(super) async fn summary(&mut self, key: Bytes) -> Result<Option<Summary>, Error> {
        let Some(value) = self.stored(&key).await? else { return Ok(None) };
        self.summary_of(key, &value).await.map(Some)
    }

    pub(super) async fn open(
        &mut self,
        key: Bytes,
        paging: Paging<'_>,
    ) -> Result<Option<ContentsPage>, Error> {
        let Some(value) = self.stored(&key).await? else { return Ok(None) };
        let summary = self.summary_of(key, &value).await?;
        Ok(Some(match (value.kind, paging.element) {
            (Kind::STREAM, _) => self.open_stream(summary, paging).await?,
            (kind, Some(element)) => self.look_up(summary, kind, element).await?,
            (Kind::HASH | Kind::SET, None) => self.open_by_scan(summary, paging).await?,
            (Kind::LIST | Kind::SORTED_SET, None) => self.open_by_rank(summary, paging).await?,
            (_, None) => self.open_string(summary).await?,
        }))
    }

    /// Looks up one field or member. The page has its row, or no row if it is missing.
    async fn look_up(
        &mut self,
        summary: Summary,
        kind: Kind,
        element: &Bytes,
    ) -> Result<ContentsPage, Error> {
        let name = match kind {
            Kind::HASH => "hget",
            Kind::SET => "sismember",
            Kind::SORTED_SET => "zscore",
            _ => return Err(no_lookup_in(summary.kind)),
        };
        let lookup = Command::parse(name.as_bytes(), slice::from_ref(element))
            .map_err(|wrong| Error::Usage(wrong.to_string()))?;
        let rows = match self.ask(&summary.key, lookup).await? {
            Reply::Nil | Reply::Integer(0) => Vec::new(),
            Reply::Integer(_) => vec![vec![element.clone()]],
            Reply::Bulk(value) => vec![vec![element.clone(), value]],
            Reply::Double(score) => vec![vec![element.clone(), double_text(score.into()).into()]],
            Reply::Ok
            | Reply::Whole(_)
            | Reply::Error(_)
            | Reply::Kind(_)
            | Reply::NilArray
            | Reply::Items(..)
            | Reply::Timed(..)
            | Reply::Clocked(_) => return Err(unreadable()),
        };
        Ok(ContentsPage { summary, contents: Contents::Elements(rows), next: None })
    }

    async fn open_string(&mut self, summary: Summary) -> Result<ContentsPage, Error> {
        let Reply::Whole(Some(value)) = self.ask(&summary.key, Command::Fetch).await? else {
            return Err(unreadable());
        };
        Ok(ContentsPage { summary, contents: string_or_lock(value), next: None })
    }

    /// Reads the key as it is stored: the value itself, or the descriptor of its B-tree.
    async fn stored(&mut self, key: &Bytes) -> Result<Option<Value>, Error> {
        let Reply::Timed(value, _) = self.ask(key, Command::FetchStored).await? else {
            return Err(unreadable());
        };
        Ok(value)
    }

    async fn summary_of(&mut self, key: Bytes, value: &Value) -> Result<Summary, Error> {
        let mut summary = Summary::new(key, KeyKind::of(value.kind)?);
        summary.bytes = Some(Descriptor::flat_len_of(value) as u64);
        summary.expires = value.expires;
        if let Some(name) = counting_command(value.kind) {
            let reply = self.ask(&summary.key, command(name, &[])?).await?;
            let Reply::Integer(count) = reply else { return Err(unreadable()) };
            summary.count = Some(count.unsigned_abs());
        } else if let Some(contenders) = Contender::all_in(&value.bytes) {
            summary.kind = KeyKind::Lock;
            summary.count = Some(contenders.len() as u64);
        }
        Ok(summary)
    }

    /// Reads a page of a hash or a set. As with `HSCAN`, a small collection is returned whole.
    async fn open_by_scan(&mut self, summary: Summary, paging: Paging<'_>) -> Result<ContentsPage, Error> {
        let cursor: u64 = parse_cursor(paging.cursor)?;
        let (name, columns) = if summary.kind == KeyKind::Hash { ("hscan", 2) } else { ("sscan", 1) };
        let scan = |count: usize| command(name, &[&cursor, &"COUNT", &count]);
        let reply = self.ask_some(&summary.key, paging.limit, &scan).await?;
        let Reply::Items(shape, items) = reply else { return Err(unreadable()) };
        let next = match (shape, items.iter().next()) {
            (Shape::Part, Some(Item::Integer(next))) => Some(next.cast_unsigned().to_string()),
            _ => None,
        };
        let rows = cells(&items).chunks(columns).map(<[Bytes]>::to_vec).collect();
        Ok(ContentsPage { summary, contents: Contents::Elements(rows), next })
    }

    /// Reads a page of a list or a sorted set. The cursor is the number of elements on earlier pages.
    async fn open_by_rank(&mut self, summary: Summary, paging: Paging<'_>) -> Result<ContentsPage, Error> {
        let first = i64::from(parse_cursor::<u32>(paging.cursor)?);
        let len = summary.count.unwrap_or(0).cast_signed();
        let is_list = summary.kind == KeyKind::List;
        let range = |count: usize| {
            let last = first + count as i64 - 1;
            match (is_list, paging.reverse) {
                (true, false) => command("lrange", &[&first, &last]),
                (true, true) => command("lrange", &[&(-1 - last), &(-1 - first)]),
                (false, false) => command("zrange", &[&first, &last, &"WITHSCORES"]),
                (false, true) => command("zrange", &[&first, &last, &"REV", &"WITHSCORES"]),
            }
        };
        let reply = self.ask_some(&summary.key, paging.limit, &range).await?;
        let Reply::Items(_, items) = reply else { return Err(unreadable()) };
        let cells = cells(&items);
        let list_row = |(index, element): (i64, Bytes)| vec![index.to_string().into(), element];
        let rows: Vec<_> = match (is_list, paging.reverse) {
            (true, false) => (first..).zip(cells).map(list_row).collect(),
            (true, true) => (0..len - first).rev().zip(cells.into_iter().rev()).map(list_row).collect(),
            (false, _) => cells.chunks(2).map(<[Bytes]>::to_vec).collect(),
        };
        let end = first + rows.len() as i64;
        let next = if end < len { Some(end.to_string()) } else { None };
        Ok(ContentsPage { summary, contents: Contents::Elements(rows), next })
    }
}

fn counting_command(kind: Kind) -> Option<&'static str> {
    match kind {
        Kind::HASH => Some("hlen"),
        Kind::LIST => Some("llen"),
        Kind::SET => Some("scard"),
        Kind::SORTED_SET => Some("zcard"),
        Kind::STREAM => Some("xlen"),
        _ => None,
    }
}

fn string_or_lock(Value { bytes, expires, .. }: Value) -> Contents {
    match Contender::all_in(&bytes) {
        Some(contenders) => Contents::Lock(contenders),
        None => Contents::Values(vec![Sibling { value: Some(bytes), written: None, expires }]),
    }
}

/// The strings and scores of a reply.
fn cells(items: &Items) -> Vec<Bytes> {
    let cell = |item| match item {
        Item::Bulk(bytes) => Some(items.bytes().slice_ref(bytes)),
        Item::Double(score) => Some(double_text(score).into()),
        Item::Nil | Item::NilArray | Item::Integer(_) | Item::Array(_) | Item::Map(_) => None,
    };
    items.iter().filter_map(cell).collect()
}
