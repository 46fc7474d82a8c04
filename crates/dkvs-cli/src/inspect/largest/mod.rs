//! `largest`: the collections that are nearest to the limit of their size, and what fills a [`bundle`].

pub(super) mod bundle;

mod prefixes;

use dkvs::Client;
use dkvs::register::{COLLECTION_LEN_MAX, Kind, LargeCollection};
use dkvs_bulk::terminal::{aligned, escaped, grouped, note};
use dkvs_commands::ReadableBytes;
use dkvs_core::register::bundle::BUNDLE_LEN_MAX;
use serde_json::json;

use crate::failure::Failure;
use crate::output::{Format, Output};

pub(super) async fn run(client: &Client, count: u8, out: &mut Output) -> Result<(), Failure> {
    let mut largest = client.largest_collections().await?;
    largest.collections.truncate(count.into());
    for server in &largest.unanswered {
        note(&format!("{server} has not answered, so the list may lack keys"));
    }
    let len_max = |kind: Kind| {
        if kind == Kind::BUNDLE { BUNDLE_LEN_MAX } else { COLLECTION_LEN_MAX as u64 }
    };
    if matches!(out.format(), Format::Json) {
        let json = |LargeCollection { db, key, kind, len, .. }: &LargeCollection| {
            let key = ReadableBytes(key);
            json!({"db": db, "key": key, "type": kind.name(), "bytes": len, "bytes_max": len_max(*kind)})
        };
        let collections: Vec<_> = largest.collections.iter().map(json).collect();
        return out.json(&json!({"ok": true, "bytes_max": COLLECTION_LEN_MAX, "collections": collections}));
    }
    if largest.collections.is_empty() {
        note("no hash, list, set, sorted set or stream has grown beyond 4 KiB");
        return Ok(());
    }
    let row = |LargeCollection { db, key, kind, len, .. }: &LargeCollection| {
        let full = percent(*len, len_max(*kind));
        let key = if *kind == Kind::BUNDLE { "(all keys)".into() } else { escaped(key) };
        vec![grouped(*len), full, db.to_string(), kind.name().into(), key]
    };
    let header = ["BYTES", "FULL", "DB", "TYPE", "KEY"].map(String::from).to_vec();
    let rows: Vec<_> = [header].into_iter().chain(largest.collections.iter().map(row)).collect();
    aligned(&rows, &[0, 1, 2]).try_for_each(|line| out.text(format_args!("{line}\n")))?;
    if let Some(LargeCollection { db, .. }) = largest.collections.iter().find(|it| it.kind == Kind::BUNDLE) {
        out.finish()?;
        note(&format!("to see which keys and prefixes fill database {db}: dkvs-client largest --db {db}"));
    }
    Ok(())
}

fn percent(part: u64, whole: u64) -> String {
    format!("{}%", part.saturating_mul(100) / whole.max(1))
}
