//! `largest --db`: the keys and the prefixes that use most of a bundle's space.

use std::cmp::Reverse;

use dkvs::register::BUNDLES;
use dkvs::{Client, Numbering};
use dkvs_browse::Space;
use dkvs_bulk::terminal::{Progress, aligned, grouped, note, shell_word};
use dkvs_commands::ReadableBytes;
use dkvs_core::register::bundle::BUNDLE_LEN_MAX;
use dkvs_driver::register::pages::key_sizes::{KeySize, KeySizes};
use serde_json::json;

use super::percent;
use super::prefixes::{PrefixSize, Prefixes};
use crate::failure::Failure;
use crate::output::{Format, Output};

/// What a bundle holds.
struct Contents {
    db: u8,
    len: u64,
    key_count: u64,
    /// The part of `len` that belongs to no live key.
    expired_len: u64,
    keys: Vec<KeySize>,
    prefixes: Vec<PrefixSize>,
}

pub(in crate::inspect) async fn run(
    client: &Client,
    db: u8,
    space: Space,
    count: u8,
    out: &mut Output,
) -> Result<(), Failure> {
    let stored = match space {
        Space::Database(stored) if BUNDLES.contains(&stored) => stored,
        Space::Keys | Space::Items | Space::Database(_) => {
            let first = if client.numbering() == Numbering::Closed { BUNDLES.start } else { 0 };
            return Err(Failure::Usage(format!(
                "database {db} is no bundle, as {first} to 31 are. Without --db, this lists the largest collections \
                 of all"
            )));
        }
    };
    let contents = Contents::read(client, db, stored, count.into()).await?;
    match out.format() {
        Format::Json => out.json(&contents.json()),
        Format::Text | Format::Raw => contents.write(out),
    }
}

impl Contents {
    /// Keeps the `count` largest keys and prefixes.
    async fn read(client: &Client, db: u8, stored: u8, count: usize) -> Result<Self, Failure> {
        let mut sizes = KeySizes::of(client.driver().bundle(stored).open().await?);
        let len = sizes.bundle_len;
        let mut progress = Progress::new(Some(len));
        let mut keys = Vec::new();
        let mut prefixes = Prefixes::default();
        let mut key_count = 0;
        let mut live_len = 0;
        while let Some(more) = sizes.next_keys().await? {
            for size in &more {
                key_count += 1;
                live_len += size.len;
                prefixes.add(&size.key, size.len);
            }
            keys.extend(more);
            keys.sort_by_key(|size| Reverse(size.len));
            keys.truncate(count);
            progress.update(live_len, || keys_text(key_count));
        }
        let expired_len = len.saturating_sub(live_len);
        Ok(Self { db, len, key_count, expired_len, keys, prefixes: prefixes.largest(count) })
    }

    fn json(&self) -> serde_json::Value {
        let key = |KeySize { key, kind, len, value_len }: &KeySize| {
            let key = ReadableBytes(key);
            json!({"key": key, "type": kind.name(), "bytes": len, "value_bytes": value_len})
        };
        let prefix = |PrefixSize { prefix, keys, len }: &PrefixSize| {
            let prefix = ReadableBytes(prefix);
            json!({"prefix": prefix, "keys": keys, "bytes": len})
        };
        json!({
            "ok": true,
            "db": self.db,
            "bytes": self.len,
            "bytes_max": BUNDLE_LEN_MAX,
            "expired_bytes": self.expired_len,
            "key_count": self.key_count,
            "keys": Vec::from_iter(self.keys.iter().map(key)),
            "prefixes": Vec::from_iter(self.prefixes.iter().map(prefix)),
        })
    }

    fn write(&self, out: &mut Output) -> Result<(), Failure> {
        let Self { db, len, .. } = *self;
        let keys = keys_text(self.key_count);
        let full = percent(len, BUNDLE_LEN_MAX);
        out.text(format_args!("Database {db} has {keys} in {} bytes, and is {full} full.\n", grouped(len)))?;

        let key_row = |KeySize { key, kind, len, value_len }: &KeySize| {
            [grouped(*len), percent(*len, self.len), grouped(*value_len), kind.name().into(), shell_word(key)]
        };
        write_table(["BYTES", "SHARE", "VALUE", "TYPE", "KEY"], self.keys.iter().map(key_row), out)?;

        let prefix_row = |PrefixSize { prefix, keys, len }: &PrefixSize| {
            [grouped(*len), percent(*len, self.len), grouped(*keys), format!("{}*", shell_word(prefix))]
        };
        write_table(["BYTES", "SHARE", "KEYS", "PREFIX"], self.prefixes.iter().map(prefix_row), out)?;

        if self.expired_len > len / 100 {
            out.finish()?;
            let share = percent(self.expired_len, len);
            note(&format!(
                "{share} of the bytes belong to expired keys or to placeholders, which are yet to be purged"
            ));
        }
        Ok(())
    }
}

fn keys_text(count: u64) -> String {
    format!("{} {}", grouped(count), if count == 1 { "key" } else { "keys" })
}

/// Writes nothing without rows. The first three columns are numbers.
fn write_table<const COLUMNS: usize>(
    heading: [&str; COLUMNS],
    rows: impl ExactSizeIterator<Item = [String; COLUMNS]>,
    out: &mut Output,
) -> Result<(), Failure> {
    if rows.len() == 0 {
        return Ok(());
    }
    let table: Vec<_> = [heading.map(String::from)].into_iter().chain(rows).map(Vec::from).collect();
    out.bytes(b"\n")?;
    aligned(&table, &[0, 1, 2]).try_for_each(|line| out.text(format_args!("{line}\n")))
}
