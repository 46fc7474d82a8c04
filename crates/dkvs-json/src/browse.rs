//! The JSON of the data browser: keys and their contents. Long values are truncated, except for downloads.

use dkvs::Bytes;
use dkvs_browse::{ConsumerGroup, Contents, ContentsPage, Sibling, StreamEntry, Summary};
use dkvs_commands::{Contender, ReadableBytes};
use serde::Serialize;
use serde_json::{Value, json};

/// A string is cut to this many bytes, which its siblings share.
const STRING_LEN_MAX: usize = 64 << 10;

/// The limits at which the elements of a collection are cut.
#[derive(Clone, Copy, Debug)]
pub struct Cuts {
    /// The most bytes of an item, an element, or a field of a stream's entry.
    element_len_max: usize,
    /// The most fields of an entry.
    fields_max: usize,
}

impl Cuts {
    /// These limits leave as much as a person looks at.
    pub const FOR_DISPLAY: Self = Self { element_len_max: 4 << 10, fields_max: 64 };
    /// These limits cut no element.
    pub const NONE: Self = Self { element_len_max: usize::MAX, fields_max: usize::MAX };
}

/// A key with its kind, size and expiry.
#[derive(Serialize)]
pub struct SummaryJson<'a> {
    key: ReadableBytes<'a>,
    kind: &'static str,
    bytes: Option<u64>,
    count: Option<u64>,
    has_more: bool,
    expires_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<&'a str>,
}

impl<'a> SummaryJson<'a> {
    /// Converts a summary, and borrows its key.
    #[must_use]
    pub fn of(summary: &'a Summary) -> Self {
        Self {
            key: ReadableBytes(&summary.key),
            kind: summary.kind.name(),
            bytes: summary.bytes,
            count: summary.count,
            has_more: summary.has_more,
            expires_ms: summary.expires,
            error: summary.error.as_deref(),
        }
    }
}

/// The fields of a key's summary, with those of its contents.
#[must_use]
pub fn contents_json(ContentsPage { summary, contents, next }: &ContentsPage, cuts: Cuts) -> Value {
    let mut page = json!(SummaryJson::of(summary));
    page["next"] = next.as_deref().into();
    match contents {
        Contents::Values(all) => page["values"] = siblings(all, STRING_LEN_MAX),
        Contents::Items(items) => {
            page["items"] = items.iter().map(|(sort_key, all)| item(sort_key, all, cuts)).collect();
        }
        Contents::Elements(rows) => page["elements"] = rows.iter().map(|cells| row(cells, cuts)).collect(),
        Contents::Lock(contenders) => page["contenders"] = contenders.iter().map(contender).collect(),
        Contents::Stream(stream) => {
            page["entries"] = stream.entries.iter().map(|one| entry(one, cuts)).collect();
            page["groups"] = stream.groups.iter().map(group).collect();
            page["groups_left_out"] = stream.groups_left_out.into();
        }
    }
    page
}

fn siblings(all: &[Sibling], len_max: usize) -> Value {
    let sibling = |sibling: &Sibling| {
        let value = sibling.value.as_ref().map(|value| excerpt(value, len_max / all.len()));
        json!({ "value": value, "written_ms": sibling.written, "expires_ms": sibling.expires })
    };
    all.iter().map(sibling).collect()
}

fn item(sort_key: &[u8], all: &[Sibling], cuts: Cuts) -> Value {
    json!({ "sort": ReadableBytes(sort_key), "values": siblings(all, cuts.element_len_max) })
}

fn row(cells: &[Bytes], cuts: Cuts) -> Value {
    cells.iter().map(|cell| excerpt(cell, cuts.element_len_max)).collect()
}

fn contender(Contender { id, ttl_ms, label }: &Contender) -> Value {
    json!({ "id": format!("{id:016x}"), "label": label, "ttl_ms": ttl_ms })
}

fn entry(StreamEntry { id, fields }: &StreamEntry, cuts: Cuts) -> Value {
    let shown: Value = fields.iter().take(cuts.fields_max).map(|pair| row(pair, cuts)).collect();
    json!({ "id": id, "fields": shown, "fields_left_out": fields.len().saturating_sub(cuts.fields_max) })
}

fn group(group: &ConsumerGroup) -> Value {
    json!({
        "name": excerpt(&group.name, Cuts::FOR_DISPLAY.element_len_max),
        "consumers": group.consumers,
        "pending": group.pending,
        "last_delivered": group.last_delivered,
        "lag": group.lag,
    })
}

fn excerpt(bytes: &[u8], len_max: usize) -> Value {
    if bytes.len() <= len_max {
        return json!(ReadableBytes(bytes));
    }
    let len = match str::from_utf8(&bytes[..len_max]) {
        // A cut within a character would turn text into base64.
        Err(error) if error.error_len().is_none() => error.valid_up_to(),
        Ok(_) | Err(_) => len_max,
    };
    json!({ "start": ReadableBytes(&bytes[..len]), "bytes": bytes.len() })
}
