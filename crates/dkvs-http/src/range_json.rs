//! The JSON of one page of a range.
//!
//! ```text
//!   {"items":[{"context":"02…","etag":"02….1","expires_ms":null,"sort":"a","value":"x","written_ms":17}],
//!    "next":null,"ok":true}
//! ```
//! The JSON is written straight into the body, because building a tree of JSON values would take longer than reading
//! the items from two owners. Fields are in the order of their names, as in all other answers.

use std::io::{self, Write};

use dkvs::Bytes;
use dkvs::items::{Item, ItemPage};
use dkvs_commands::ReadableBytes;
use serde::Serialize;

use crate::keys::siblings;

/// The names, punctuation and numbers of one item take at most this many bytes.
const ITEM_FRAME_LEN: usize = 112;

/// The most bytes that a page adds to its items, with a short cursor.
const PAGE_FRAME_LEN: usize = 128;

struct PageWriter(Vec<u8>);

pub(crate) fn page_json(page: &ItemPage) -> Bytes {
    let len = PAGE_FRAME_LEN + page.items.iter().map(usual_len).sum::<usize>();
    let mut writer = PageWriter(Vec::with_capacity(len));
    writer.page(page).expect("a Vec takes any JSON");
    writer.0.into()
}

/// The length of an item without siblings and escapes.
fn usual_len(Item { sort_key, got, .. }: &Item) -> usize {
    let context_digits = 2 * got.context().as_bytes().len();
    ITEM_FRAME_LEN + 2 * context_digits + sort_key.len() + got.latest().map_or(0, Bytes::len)
}

impl PageWriter {
    fn page(&mut self, page: &ItemPage) -> io::Result<()> {
        self.raw(r#"{"items":["#);
        for (index, item) in page.items.iter().enumerate() {
            if index > 0 {
                self.raw(",");
            }
            self.item(item)?;
        }
        self.raw(r#"],"next":"#).value(&page.next.as_ref().map(ToString::to_string))?;
        self.raw(r#","ok":true}"#);
        Ok(())
    }

    /// Writes an item: its latest sibling, and all siblings if there are several. Some sibling is a value, so the
    /// context is never empty. The latest one may still be a concurrent deletion, which shows as `"deleted":true`.
    fn item(&mut self, Item { sort_key, got, .. }: &Item) -> io::Result<()> {
        let latest = got.versions().iter().find(|version| !version.has_expired());
        let latest = latest.expect("a page has only items with a value");

        self.raw(r#"{"context":""#);
        let start = self.0.len();
        write!(self.0, "{}", got.context())?;
        let context = start..self.0.len();
        self.raw("\"");
        if latest.value.is_none() {
            self.raw(r#","deleted":true"#);
        }

        // The ETag is the text of `got.cursor()`, from which a watch resumes: the context, a dot, and the number of
        // values. The context's digits are copied from above, so that they are formatted only once.
        self.raw(r#","etag":""#);
        self.0.extend_from_within(context);
        self.raw(".").value(&got.live())?;
        self.raw("\"");

        if latest.value.is_some() {
            self.raw(r#","expires_ms":"#).value(&latest.expires)?;
        }
        self.raw(r#","sort":"#).bytes(sort_key)?;
        if let Some(value) = &latest.value {
            self.raw(r#","value":"#).bytes(value)?;
        }
        if got.siblings().len() > 1 {
            self.raw(r#","values":"#).value(&siblings(got)["values"])?;
        }
        self.raw(r#","written_ms":"#).value(&latest.written.wall_ms())?;
        self.raw("}");
        Ok(())
    }

    fn bytes(&mut self, bytes: &[u8]) -> io::Result<()> {
        let is_literal = |byte: u8| matches!(byte, b' '..=b'~') & (byte != b'"') & (byte != b'\\');
        // Without an early exit, the compiler checks many bytes in one instruction.
        if !bytes.iter().fold(true, |all, &byte| all & is_literal(byte)) {
            return self.value(&ReadableBytes(bytes));
        }
        self.raw("\"");
        self.0.extend_from_slice(bytes);
        self.raw("\"");
        Ok(())
    }

    fn value(&mut self, value: &impl Serialize) -> io::Result<()> {
        Ok(serde_json::to_writer(&mut self.0, value)?)
    }

    fn raw(&mut self, json: &str) -> &mut Self {
        self.0.extend_from_slice(json.as_bytes());
        self
    }
}
