//! `item`: ranges of items, and the operations of quorum keys for a single one.
//!
//! ```text
//!   text     SORT, a tab, VALUE; both escaped to one line
//!   --raw    the same without escapes
//!   --json   {"sort":…,"value":…,"values":[…],"context":…}, and after a limit {"next":CURSOR}
//! ```

use std::io::{self, IsTerminal};

use dkvs::items::{DeletedPage, Item, ItemPage, Range, RangeCursor};
use dkvs::{Bytes, Client};
use dkvs_browse::Space;
use dkvs_bulk::terminal::{Progress, counted, escaped, grouped, note};
use serde_json::json;

use crate::args::item::{ItemCommand, RangeArgs};
use crate::args::wait::WatchOp;
use crate::args::{Common, DataOp, InspectOp};
use crate::connect::Cluster;
use crate::failure::Failure;
use crate::output::{Format, Output, item_json};
use crate::{elsewhere, inspect, ops, watch};

pub(crate) async fn run(command: &ItemCommand, common: &Common, out: &mut Output) -> Result<(), Failure> {
    let op = match command {
        ItemCommand::Put { item, value, context, ttl } => {
            DataOp::Put { key: item.name()?, value: value.clone(), context: context.clone(), ttl: *ttl }
        }
        ItemCommand::Get { item, siblings, after } => {
            DataOp::Get { key: item.name()?, siblings: *siblings, after: after.clone() }
        }
        ItemCommand::Delete { item, context } => {
            DataOp::Delete { key: item.name()?, context: context.clone() }
        }
        ItemCommand::Range { range, count } => return list(range, *count, common, out).await,
        ItemCommand::DeleteRange { range, all } => return delete(range, *all, common, out).await,
        ItemCommand::Watch { item, after, count, exec } => {
            let op = WatchOp {
                key: item.name()?,
                db: None,
                after: after.clone(),
                count: *count,
                exec: exec.clone(),
            };
            return watch::run(&op, common, out).await;
        }
        ItemCommand::Explain(item) => {
            return inspect::run(&InspectOp::Explain { key: item.name()?, db: None }, common, out).await;
        }
    };
    ops::run(&op, common, out).await
}

async fn open(args: &RangeArgs, common: &Common) -> Result<(Range, Client), Failure> {
    if common.sloppy {
        return Err(Failure::Usage("a range is never sloppy: stand-ins do not keep items in order".into()));
    }
    let client = Cluster::open(common).await?.client;
    let mut range = client.items(args.partition.clone()).range();
    let bounds: [(_, fn(_, _) -> _); 5] = [
        (&args.sort_prefix, Range::prefix),
        (&args.min, Range::min),
        (&args.above, Range::above),
        (&args.max, Range::max),
        (&args.below, Range::below),
    ];
    for (key, bound) in bounds {
        if let Some(key) = key {
            range = bound(range, key.clone());
        }
    }
    if args.reverse {
        range = range.reverse();
    }
    if let Some(cursor) = &args.cursor {
        range = range.cursor(cursor.clone());
    }
    if let Some(level) = common.durability {
        range = range.durability(level.into());
    }
    Ok((range.limit(left(args, 0)), client))
}

/// How many more items `--limit` allows after `done`.
fn left(args: &RangeArgs, done: usize) -> usize {
    args.limit.map_or(usize::MAX, |limit| limit - done)
}

async fn list(args: &RangeArgs, only_count: bool, common: &Common, out: &mut Output) -> Result<(), Failure> {
    let (mut range, client) = open(args, common).await?;
    let mut progress = Progress::new(None).hidden_if(out.is_terminal() && !only_count);
    let mut found = 0;
    let mut with_siblings = 0;
    let next = loop {
        let ItemPage { items, next, .. } = range.page().await?;
        found += items.len();
        if !only_count {
            out.begin_list();
            with_siblings += items.iter().filter(|item| item.got.siblings().len() > 1).count();
            items.iter().try_for_each(|item| write_item(item, out))?;
            out.finish()?;
        }
        progress.update(0, || format!("{} items", grouped(found as u64)));
        match next {
            Some(next) if left(args, found) > 0 => range = range.cursor(next).limit(left(args, found)),
            next => break next,
        }
    };
    drop(progress);
    if found == 0 {
        elsewhere::note_if_missing(&client, Space::Items, &args.partition, common).await;
    }
    if with_siblings > 0 && out.format() != Format::Json {
        note(&format!("{} with siblings; --json shows all values", counted(with_siblings as u64, "item")));
    }
    match (only_count, out.format(), next) {
        (true, Format::Json, _) => out.json(&json!({ "ok": true, "items": found })),
        (true, Format::Text | Format::Raw, _) => out.text(format_args!("{found}\n")),
        (false, Format::Json, Some(next)) => out.json(&json!({ "next": next.to_string() })),
        (false, _, next) => {
            note_cursor(next.as_ref(), out.is_verbose());
            Ok(())
        }
    }
}

/// Prints the cursor of the next page, but only on a terminal or with `--verbose`: a script that requests the latest
/// items gets no note.
fn note_cursor(next: Option<&RangeCursor>, is_verbose: bool) {
    if let Some(next) = next
        && (is_verbose || io::stderr().is_terminal())
    {
        note(&format!("there may be more: add --cursor {next}"));
    }
}

fn write_item(item: &Item, out: &mut Output) -> Result<(), Failure> {
    let value: &[u8] = item.got.siblings().iter().flatten().next().map_or(&[], |value| value);
    match out.format() {
        Format::Text => out.text(format_args!("{}\t{}\n", escaped(&item.sort_key), escaped(value))),
        Format::Raw => [&item.sort_key[..], b"\t", value, b"\n"].iter().try_for_each(|part| out.bytes(part)),
        Format::Json => out.json(&item_json(item, value)),
    }
}

async fn delete(args: &RangeArgs, is_all: bool, common: &Common, out: &mut Output) -> Result<(), Failure> {
    // An unset variable of a script must not delete the whole partition.
    if [&args.sort_prefix, &args.min, &args.above, &args.max, &args.below]
        .into_iter()
        .flatten()
        .any(Bytes::is_empty)
    {
        return Err(Failure::Usage("a bound or the prefix is empty: to delete all items, say --all".into()));
    }
    let (mut range, _) = open(args, common).await?;
    if is_all {
        range = range.all();
    }
    let mut progress = Progress::new(None);
    let mut all = 0;
    loop {
        let DeletedPage { deleted, next, .. } =
            range.delete_page().await.map_err(|failed| match all + failed.deleted {
                0 => failed.error.into(),
                deleted => {
                    Failure::PartlyDeleted { cause: Box::new(failed.error.into()), deleted: deleted as u64 }
                }
            })?;
        all += deleted;
        progress.update(0, || format!("{} items deleted", grouped(all as u64)));
        let Some(next) = next else { break };
        if left(args, all) == 0 {
            break;
        }
        range = range.cursor(next).limit(left(args, all));
    }
    drop(progress);
    out.summary(&format!("{} deleted", counted(all as u64, "item")), &json!({ "ok": true, "deleted": all }))
}
