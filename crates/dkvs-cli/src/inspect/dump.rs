//! `dump-ring`: the ring, and the keys and values of each server.
//!
//! A server sends its pairs in pages, but their count is printed above them. Counting in a separate pass would race
//! with writes. So a server's lines are spooled until its last page arrives: in memory up to [`SPOOL_LEN`], then in a
//! temporary file. The count always matches the lines, and a server that fails partway shows none.

use std::io::{self, Seek, Write};

use dkvs::{Client, Partition, ServerName};
use dkvs_bulk::terminal::{Progress, escaped, grouped, key_text, note};
use dkvs_core::item::ItemName;
use serde::Serialize;
use serde_json::json;
use tempfile::SpooledTempFile;

use super::ring::{NodesJson, write_nodes};
use super::status::names;
use crate::failure::Failure;
use crate::output::{Format, Output, add_bytes, text_or_hex, write_json};

/// Bytes of a dump kept in memory before a file is used.
const SPOOL_LEN: usize = 4 << 20;

/// All pairs of one server, ready to be printed.
struct Dump {
    pairs: u64,
    lines: SpooledTempFile,
}

#[derive(Serialize)]
struct EntryJson<'a> {
    #[serde(flatten)]
    key: KeyTextJson<'a>,
    #[serde(flatten)]
    value: ValueTextJson<'a>,
    siblings: u32,
}

#[derive(Serialize)]
enum KeyTextJson<'a> {
    #[serde(rename = "key")]
    Text(&'a str),
    #[serde(rename = "key_hex")]
    Hex(String),
}

#[derive(Serialize)]
enum ValueTextJson<'a> {
    #[serde(rename = "value")]
    Text(&'a str),
    #[serde(rename = "value_hex")]
    Hex(String),
}

pub(super) async fn run(client: &Client, out: &mut Output) -> Result<(), Failure> {
    let format = out.format();
    let ring = client.ring();
    match format {
        Format::Text | Format::Raw => {
            out.bytes(b"Ring nodes:\n")?;
            write_nodes(&ring, out)?;
            out.bytes(b"\n")?;
        }
        Format::Json => {
            out.bytes(b"{\"nodes\":")?;
            out.json_part(&NodesJson(&ring))?;
            out.bytes(b",\"servers\":[")?;
        }
    }
    let mut answered = false;
    for (index, name) in names(&ring).enumerate() {
        let dumped = dump(client, name, format).await;
        let dumped = match dumped {
            Err(Failure::Client(error)) => Err(error.to_string()),
            dumped => Ok(dumped?),
        };
        answered |= dumped.is_ok();
        match format {
            Format::Text | Format::Raw => write_dump(name, dumped, out)?,
            Format::Json => {
                out.bytes(if index == 0 { b"" } else { b"," })?;
                write_dump_json(name, dumped, out)?;
            }
        }
    }
    if format == Format::Json {
        out.text(format_args!("],\"ok\":{answered}}}\n"))?;
    }
    out.finish()?;
    if answered { Ok(()) } else { Err(Failure::NobodyAnswered) }
}

fn write_dump(name: &ServerName, dumped: Result<Dump, String>, out: &mut Output) -> Result<(), Failure> {
    out.text(format_args!("{name}:\n"))?;
    match dumped {
        Ok(mut dump) => {
            out.text(format_args!("storing {} key-value pairs:\n", dump.pairs))?;
            out.copy(&mut dump.lines)
        }
        Err(reason) => {
            // On a terminal, the reason must follow the lines that belong before it.
            out.finish()?;
            note(&reason);
            Ok(())
        }
    }
}

fn write_dump_json(name: &ServerName, dumped: Result<Dump, String>, out: &mut Output) -> Result<(), Failure> {
    match dumped {
        Ok(mut dump) => {
            let keys = dump.pairs;
            out.text(format_args!("{{\"server\":\"{name}\",\"state\":\"up\",\"keys\":{keys},\"entries\":["))?;
            out.copy(&mut dump.lines)?;
            out.bytes(b"]}")
        }
        Err(error) => out.json_part(&dkvs_json::down(name, error)),
    }
}

/// Fetches all pairs of a server, page by page.
async fn dump(client: &Client, server: &ServerName, format: Format) -> Result<Dump, Failure> {
    let mut lines = tempfile::spooled_tempfile(SPOOL_LEN);
    let mut progress = Progress::new(Some(u16::MAX.into()));
    let mut pairs = 0;
    let mut after = None;
    loop {
        let page = client.page(server, after.clone()).await?;
        for entry in &page.entries {
            write_entry(entry, pairs == 0, format, &mut lines).map_err(Failure::Spool)?;
            pairs += 1;
        }
        if let Some(last) = page.entries.last() {
            // A server sends partition by partition.
            let done = Partition::of_key(&last.key).number().into();
            progress.update(done, || format!("{} pairs of {server}", grouped(pairs)));
        }
        // Stop also if the server repeats a page, or this loop would never end.
        if page.next.is_none() || page.next == after {
            break;
        }
        after = page.next;
    }
    lines.rewind().map_err(Failure::Spool)?;
    Ok(Dump { pairs, lines })
}

fn write_entry(entry: &dkvs::Entry, first: bool, format: Format, lines: &mut impl Write) -> io::Result<()> {
    match format {
        Format::Text | Format::Raw => {
            writeln!(lines, "{} --> {}", key_text(&entry.key), escaped(&entry.value))
        }
        Format::Json => {
            lines.write_all(if first { b"" } else { b"," })?;
            if let Some(item) = ItemName::of(&entry.key) {
                let mut json = json!({ "siblings": entry.siblings });
                add_bytes(&mut json, "partition", item.partition_key);
                add_bytes(&mut json, "sort", item.sort_key);
                add_bytes(&mut json, "value", &entry.value);
                return write_json(lines, &json);
            }
            let key = text_or_hex(&entry.key).map_or_else(KeyTextJson::Hex, KeyTextJson::Text);
            let value = text_or_hex(&entry.value).map_or_else(ValueTextJson::Hex, ValueTextJson::Text);
            write_json(lines, &EntryJson { key, value, siblings: entry.siblings })
        }
    }
}
