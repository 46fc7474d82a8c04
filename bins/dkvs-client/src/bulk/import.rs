//! `import` from a file: restores the keys of an export, many at the same time.
//!
//! A thread reads the file, because stdin may pause for any time. It passes on blocks of whole lines.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::time::Instant;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use serde::Serialize;
use tokio::sync::mpsc;

use super::line::{Line, Value};
use super::now_ms;
use super::restore::{Restored, restore};
use super::window::Window;
use crate::args::Common;
use crate::args::bulk::Source;
use crate::connect::Cluster;
use crate::failure::Failure;
use crate::output::{Format, Output};
use crate::printable::escaped;
use crate::progress::{Progress, grouped};

/// Bytes in a block, about. A line may be longer.
const BLOCK_LEN: usize = 1 << 20;

/// Longest line. The values of a key have up to 64 MiB, and JSON makes text at most twice as long.
const LINE_LEN_MAX: usize = 256 << 20;

/// Refused keys that are reported one by one.
const REFUSED_SHOWN: u64 = 10;

/// The results of an import.
#[derive(Default, Serialize)]
struct Imported {
    ok: bool,
    /// Keys in the file.
    keys: u64,
    written: u64,
    /// Keys whose values stand beside others, which the cluster had before.
    beside: u64,
    known: u64,
    expired: u64,
    refused: u64,
    seconds: f64,
}

/// Whole lines of the file.
struct Block {
    lines: Vec<u8>,
    /// The number of the first line, from 1.
    first: u64,
}

pub(super) async fn run(
    common: &Common,
    source: &Source,
    out: &mut Output<impl Write>,
) -> Result<(), Failure> {
    let (name, size, reader): (_, _, Box<dyn Read + Send>) = match source {
        Source::File(path) => {
            let unreadable =
                |error: io::Error| Failure::Usage(format!("cannot read {}: {error}", path.display()));
            let file = File::open(path).map_err(unreadable)?;
            let metadata = file.metadata().map_err(unreadable)?;
            (path.display().to_string(), metadata.is_file().then_some(metadata.len()), Box::new(file))
        }
        Source::Stdin | Source::Redis(_) => ("stdin".into(), None, Box::new(io::stdin())),
    };
    let cluster = Cluster::open(common).await?;
    let blocks = read_blocks(reader);
    let imported = tokio::select! {
        imported = import(&cluster, &name, size, blocks) => imported?,
        _ = tokio::signal::ctrl_c() => return Err(Failure::Interrupted { can_go_on: true }),
    };
    match out.format() {
        Format::Text | Format::Raw => out.text(format_args!("OK {}\n", imported.in_words()))?,
        Format::Json => out.json(&imported)?,
    }
    if imported.refused > 0 { Err(Failure::NotAllImported(imported.refused)) } else { Ok(()) }
}

async fn import(
    cluster: &Cluster,
    name: &str,
    size: Option<u64>,
    mut blocks: mpsc::Receiver<io::Result<Block>>,
) -> Result<Imported, Failure> {
    let begun = Instant::now();
    let mut progress = Progress::new(size);
    let (mut imported, mut window, mut under_way) =
        (Imported::default(), Window::new(), FuturesUnordered::new());
    let (mut has_start, mut has_end, mut done) = (false, false, 0);
    loop {
        // Requests go on while the next block is read, which may take longer than their timeouts.
        let block = tokio::select! {
            biased;
            Some(restored) = under_way.next() => {
                imported.add(restored, &progress)?;
                continue;
            }
            block = blocks.recv() => block,
        };
        let Some(block) = block else { break };
        let unreadable = |error| Failure::Usage(format!("cannot read {name}: {error}"));
        let Block { lines, first } = block.map_err(unreadable)?;
        for (number, line) in (first..).zip(lines.split_inclusive(|&byte| byte == b'\n')) {
            done += line.len() as u64;
            let wrong = |reason| Failure::BadLine { file: name.into(), number, reason };
            let (key, values) = match line.trim_ascii() {
                b"" => continue,
                line => match Line::read(line).map_err(wrong)? {
                    Line::Start { .. } => {
                        has_start = true;
                        continue;
                    }
                    Line::End => {
                        has_end = true;
                        continue;
                    }
                    Line::Key { key, values } => (key, values),
                },
            };
            window.saw(line.len());
            while !window.has_room(under_way.len())
                && let Some(restored) = under_way.next().await
            {
                imported.add(restored, &progress)?;
            }
            under_way.push(restore_key(cluster, key, values));
            progress.update(done, || format!("{} keys", grouped(imported.keys)));
        }
    }
    while let Some(restored) = under_way.next().await {
        imported.add(restored, &progress)?;
    }
    if has_start && !has_end {
        return Err(Failure::CutOff { file: name.into(), keys: imported.keys });
    }
    imported.ok = imported.refused == 0;
    imported.seconds = begun.elapsed().as_secs_f64();
    Ok(imported)
}

async fn restore_key(
    cluster: &Cluster,
    key: dkvs::Bytes,
    values: Vec<Value>,
) -> (dkvs::Bytes, Result<Restored, dkvs::Error>) {
    let restored = restore(cluster, &key, values, now_ms()).await;
    (key, restored)
}

impl Imported {
    /// Counts a key. A refused one does not end the import.
    fn add(
        &mut self,
        (key, restored): (dkvs::Bytes, Result<Restored, dkvs::Error>),
        progress: &Progress,
    ) -> Result<(), Failure> {
        self.keys += 1;
        match restored {
            Ok(Restored::Written) => self.written += 1,
            Ok(Restored::Beside) => {
                self.written += 1;
                self.beside += 1;
            }
            Ok(Restored::Known) => self.known += 1,
            Ok(Restored::Expired) => self.expired += 1,
            Err(
                error @ (dkvs::Error::Usage(_)
                | dkvs::Error::Refused { .. }
                | dkvs::Error::TooManySiblings { .. }),
            ) => {
                self.refused += 1;
                if self.refused <= REFUSED_SHOWN {
                    progress.note(&format!("{} was not imported: {error}", escaped(&key)));
                }
            }
            Err(
                error @ (dkvs::Error::Connect { .. }
                | dkvs::Error::WrongRing { .. }
                | dkvs::Error::Siblings(_)
                | dkvs::Error::Unknown(_)
                | dkvs::Error::Unavailable(_)),
            ) => return Err(Failure::Stopped { error: error.into(), keys: self.keys - 1 }),
        }
        Ok(())
    }

    fn in_words(&self) -> String {
        let mut text = format!("{} keys in {:.1} s", grouped(self.written), self.seconds);
        for (count, words) in [
            (self.beside, "now have siblings, because the cluster had other values"),
            (self.known, "were there already"),
            (self.expired, "have expired"),
            (self.refused, "were refused"),
        ] {
            if count > 0 {
                text.push_str(&format!("; {} {words}", grouped(count)));
            }
        }
        text
    }
}

/// Reads the file in a thread of its own.
fn read_blocks(reader: impl Read + Send + 'static) -> mpsc::Receiver<io::Result<Block>> {
    let (sender, blocks) = mpsc::channel(1);
    std::thread::spawn(move || {
        let (mut reader, mut first) = (BufReader::with_capacity(BLOCK_LEN, reader), 1);
        loop {
            let block = read_block(&mut reader, first);
            let is_last = block.as_ref().map_or(true, |block| block.lines.is_empty());
            first += block.as_ref().map_or(0, Block::count);
            if sender.blocking_send(block).is_err() || is_last {
                return;
            }
        }
    });
    blocks
}

/// Reads what is there, and the rest of the last line.
fn read_block(reader: &mut impl BufRead, first: u64) -> io::Result<Block> {
    let mut lines = reader.fill_buf()?.to_vec();
    reader.consume(lines.len());
    if !lines.ends_with(b"\n") {
        reader.take(LINE_LEN_MAX as u64).read_until(b'\n', &mut lines)?;
        if lines.len() > LINE_LEN_MAX {
            return Err(io::Error::other(format!("a line has more than {LINE_LEN_MAX} bytes")));
        }
    }
    Ok(Block { lines, first })
}

impl Block {
    fn count(&self) -> u64 {
        self.lines.iter().filter(|&&byte| byte == b'\n').count() as u64
    }
}
