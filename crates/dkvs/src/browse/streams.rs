//! Opens a stream, with `XRANGE` and `XINFO`. The cursor is the id of an entry.

use bytes::Bytes;
use dkvs_commands::{Item, Items, Reply};

use super::Paging;
use super::contents::{ConsumerGroup, Contents, ContentsPage, StreamEntry, StreamPage};
use super::summary::{Summary, unreadable};
use super::version::{RegisterVersion, command};
use crate::error::Error;

/// `XINFO GROUPS` has no pages, so more groups are only counted.
const GROUPS_MAX: i64 = 100;

impl RegisterVersion {
    pub(super) async fn open_stream(
        &mut self,
        summary: Summary,
        paging: Paging<'_>,
    ) -> Result<ContentsPage, Error> {
        let key = &summary.key;
        let first = paging.cursor.unwrap_or("-");
        // One more entry is the cursor of the next page.
        let range = |count: usize| command("xrange", &[&first, &"+", &"COUNT", &(count + 1)]);
        let mut entries = entries_in(&items_of(self.ask_some(key, paging.limit, &range).await?)?)?;
        let newest = self.ask(key, command("xrevrange", &[&"+", &"-", &"COUNT", &1])?).await?;
        let newest = entries_in(&items_of(newest)?)?.pop().map(|entry| entry.id);
        let is_over_limit = entries.len() > paging.limit;
        let next =
            entries.pop_if(|last| is_over_limit || Some(&last.id) != newest.as_ref()).map(|entry| entry.id);

        let mut page = StreamPage { entries, groups: Vec::new(), groups_left_out: 0 };
        let info = items_of(self.ask(key, command("xinfo", &[&"STREAM"])?).await?)?;
        match number(&Vec::from_iter(info.iter()), "groups").ok_or_else(unreadable)? {
            1..=GROUPS_MAX => {
                page.groups = groups_in(&items_of(self.ask(key, command("xinfo", &[&"GROUPS"])?).await?)?)?;
            }
            count => page.groups_left_out = count,
        }
        Ok(ContentsPage { summary, contents: Contents::Stream(page), next })
    }
}

fn items_of(reply: Reply) -> Result<Items, Error> {
    if let Reply::Items(_, items) = reply { Ok(items) } else { Err(unreadable()) }
}

fn entries_in(reply: &Items) -> Result<Vec<StreamEntry>, Error> {
    let items = Vec::from_iter(reply.iter());
    let field = |pair: &[Item<'_>]| match pair {
        [Item::Bulk(name), Item::Bulk(value)] => {
            Ok([name, value].map(|bytes| reply.bytes().slice_ref(bytes)))
        }
        _ => Err(unreadable()),
    };
    let mut entries = Vec::new();
    let mut rest = &items[..];
    while let [Item::Array(2), Item::Bulk(id), Item::Array(count), later @ ..] = rest {
        let (words, later) = later.split_at_checked(*count).ok_or_else(unreadable)?;
        let fields = words.chunks(2).map(field).collect::<Result<_, _>>()?;
        entries.push(StreamEntry { id: String::from_utf8_lossy(id).into(), fields });
        rest = later;
    }
    Ok(entries)
}

fn groups_in(reply: &Items) -> Result<Vec<ConsumerGroup>, Error> {
    let group = |map: &[Item<'_>]| {
        Some(ConsumerGroup {
            name: Bytes::copy_from_slice(text(map, "name")?),
            consumers: number(map, "consumers")?,
            pending: number(map, "pending")?,
            last_delivered: String::from_utf8_lossy(text(map, "last-delivered-id")?).into(),
            lag: number(map, "lag"),
        })
    };
    let items = Vec::from_iter(reply.iter());
    let maps = items.split(|item| matches!(item, Item::Map(_))).skip(1);
    maps.map(|map| group(map).ok_or_else(unreadable)).collect()
}

fn number(map: &[Item<'_>], name: &str) -> Option<i64> {
    if let Item::Integer(number) = value_in(map, name)? { Some(number) } else { None }
}

fn text<'a>(map: &[Item<'a>], name: &str) -> Option<&'a [u8]> {
    if let Item::Bulk(text) = value_in(map, name)? { Some(text) } else { None }
}

/// Names and values alternate in `map`, at least up to this name.
fn value_in<'a>(map: &[Item<'a>], name: &str) -> Option<Item<'a>> {
    map.chunks_exact(2).find(|pair| pair[0] == Item::Bulk(name.as_bytes())).map(|pair| pair[1])
}
