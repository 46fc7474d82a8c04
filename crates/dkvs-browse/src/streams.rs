//! Opens a stream, with `XRANGE` and `XINFO`. The cursor is the id of an entry.

use bytes::Bytes;
use dkvs_commands::{Item, Items, Reply};
use dkvs_driver::error::Error;

use super::Paging;
use super::contents::{ConsumerGroup, Contents, ContentsPage, StreamEntry, StreamPage};
use super::summary::{Summary, unreadable};
use super::version::{RegisterVersion, command};

/// The most consumer groups that a page lists. Beyond that they are only counted, because `XINFO GROUPS` cannot be
/// paged.
const GROUPS_MAX: i64 = 100;

impl RegisterVersion {
    pub(super) async fn open_stream(
        &mut self,
        summary: Summary,
        paging: Paging<'_>,
    ) -> Result<ContentsPage, Error> {
        let key = &summary.key;
        let (oldest, newest) = match paging.element {
            Some(element) => entry_id(element).map(|id| (id, id))?,
            None => ("-", "+"),
        };
        let (onward, back, start, end) = if paging.reverse {
            ("xrevrange", "xrange", newest, oldest)
        } else {
            ("xrange", "xrevrange", oldest, newest)
        };
        let first = paging.cursor.unwrap_or(start);
        // The read asks for one extra entry, whose id becomes the cursor of the next page.
        let range = |count: usize| command(onward, &[&first, &end, &"COUNT", &(count + 1)]);
        let mut entries = entries_in(&items_of(self.ask_some(key, paging.limit, &range).await?)?)?;
        // A read of long entries may stop short of its count. The range's last entry shows whether more follow.
        let read_end = command(back, &[&end, &start, &"COUNT", &1])?;
        let at_end = self.ask(key, read_end).await?;
        let at_end = entries_in(&items_of(at_end)?)?.pop().map(|entry| entry.id);
        let is_over_limit = entries.len() > paging.limit;
        let next =
            entries.pop_if(|last| is_over_limit || Some(&last.id) != at_end.as_ref()).map(|entry| entry.id);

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

/// Validates an entry's id. As in `XRANGE`, an id without its sequence number means all entries of that millisecond.
fn entry_id(element: &[u8]) -> Result<&str, Error> {
    let is_id =
        |text: &&str| text.splitn(2, '-').all(|part| !part.starts_with('+') && part.parse::<u64>().is_ok());
    let id = str::from_utf8(element).ok().filter(is_id);
    id.ok_or_else(|| Error::Usage("an entry is looked up by its id, such as 1700000000000-0".into()))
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

/// Finds the value for `name`. Names and values must alternate in `map`, at least up to this name.
fn value_in<'a>(map: &[Item<'a>], name: &str) -> Option<Item<'a>> {
    map.chunks_exact(2).find(|pair| pair[0] == Item::Bulk(name.as_bytes())).map(|pair| pair[1])
}
