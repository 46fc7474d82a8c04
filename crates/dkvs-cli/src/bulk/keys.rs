//! `keys`: lists the quorum keys or the registers of a database: all, or those with a prefix.
//!
//! Keys are placed by hash, so keys with a common prefix are spread over the ring. The client always scans all keys,
//! and prints each page as it arrives.

use std::io::Write;
use std::ops::RangeInclusive;

use dkvs::Partition;

use super::line::name_json;
use super::section::Section;
use super::{PARTITIONS, pages};
use crate::connect::Cluster;
use crate::failure::Failure;
use crate::output::{Format, Output};
use crate::printable::escaped;
use crate::progress::{Progress, grouped};

/// Ranges that are scanned concurrently, to keep several servers busy and hide network latency.
const RANGES: u16 = 4;

pub(super) async fn run(
    cluster: &Cluster,
    section: Section,
    prefix: &[u8],
    only_count: bool,
    out: &mut Output<impl Write>,
) -> Result<(), Failure> {
    let is_on_terminal = out.is_terminal() && !only_count;
    let mut progress = Progress::new(Some(PARTITIONS)).hidden_if(is_on_terminal);
    let mut found = 0;
    let mut done = 0;
    let mut pages = pages(cluster, section, ranges());
    while let Some(page) = pages.recv().await {
        let page = page?;
        for key in page.keys.iter().filter(|key| key.starts_with(prefix)) {
            found += 1;
            if !only_count {
                write_key(key, out)?;
            }
        }
        out.finish()?;
        done += page.partitions;
        progress.update(done, || format!("{} keys", grouped(found)));
    }
    drop(progress);
    match (only_count, out.format()) {
        (false, _) => Ok(()),
        (true, Format::Json) => out.text(format_args!("{{\"ok\":true,\"keys\":{found}}}\n")),
        (true, Format::Text | Format::Raw) => out.text(format_args!("{found}\n")),
    }
}

/// All partitions, in ranges of equal length.
fn ranges() -> Vec<RangeInclusive<Partition>> {
    let len = u16::MAX / RANGES + 1;
    let starts = (0..RANGES).map(|range| range * len);
    starts.map(|start| Partition::new(start)..=Partition::new(start + (len - 1))).collect()
}

fn write_key(key: &[u8], out: &mut Output<impl Write>) -> Result<(), Failure> {
    match out.format() {
        Format::Text => out.text(format_args!("{}\n", escaped(key))),
        Format::Raw => {
            out.bytes(key)?;
            out.bytes(b"\n")
        }
        Format::Json => out.json(&name_json(key)),
    }
}
