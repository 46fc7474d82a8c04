//! `export`: writes all keys with their siblings, one line for each.

use std::io::Write;
use std::path::Path;
use std::time::{Duration, Instant};

use dkvs::{Bytes, Got, Partition};
use futures::StreamExt;
use futures::stream::FuturesOrdered;
use serde::Serialize;

use super::line::Origin;
use super::target::Target;
use super::window::Window;
use super::{PARTITIONS, line, now_ms, pages, persist};
use crate::connect::Cluster;
use crate::failure::Failure;
use crate::output::{Format, Output, note};
use crate::progress::{Progress, grouped};

struct Exported {
    keys: u64,
    with_siblings: u64,
    time: Duration,
}

#[derive(Serialize)]
struct ExportedJson {
    ok: bool,
    /// Keys that this run has written. An interrupted run before may have written others.
    keys: u64,
    with_siblings: u64,
    has_resumed: bool,
    /// When the first run began, in milliseconds since the Unix epoch.
    started: u64,
    seconds: f64,
}

pub(super) async fn to_stdout(cluster: &Cluster, out: &mut Output<impl Write>) -> Result<(), Failure> {
    let is_on_terminal = out.is_terminal();
    let origin = Origin::of(&cluster.client.ring(), now_ms());
    let exported = export(cluster, origin, Partition::new(0), is_on_terminal, |line| out.bytes(line)).await?;
    out.finish()?;
    note(&exported.in_words(false));
    Ok(())
}

pub(super) async fn to_file(
    cluster: &Cluster,
    path: &Path,
    out: &mut Output<impl Write>,
) -> Result<(), Failure> {
    let now = now_ms();
    let origin = Origin::of(&cluster.client.ring(), now);
    let (mut target, place) = Target::open(path, &origin)?;
    let (has_resumed, started) = (place.len > 0, place.started.unwrap_or(now));
    if has_resumed {
        let percent = u64::from(place.from.number()) * 100 / PARTITIONS;
        note(&format!(
            "going on with {}, which has {percent}% of the keys, from an export that began {}. It may lack changes \
             since then; remove it to begin anew",
            target.partial().display(),
            ago(now.saturating_sub(started)),
        ));
    }
    let can_go_on = target.can_go_on();
    let exported = tokio::select! {
        exported = export(cluster, origin, place.from, false, |line| target.write(line)) => exported,
        _ = tokio::signal::ctrl_c() => Err(Failure::Interrupted { can_go_on }),
    };
    // Keep the lines of a failed export too: the next run resumes after them.
    target.flush()?;
    let exported = exported?;
    target.finish()?;
    match out.format() {
        Format::Text | Format::Raw => out.text(format_args!("OK {}\n", exported.in_words(has_resumed))),
        Format::Json => {
            let Exported { keys, with_siblings, time } = exported;
            out.json(&ExportedJson {
                ok: true,
                keys,
                with_siblings,
                has_resumed,
                started,
                seconds: time.as_secs_f64(),
            })
        }
    }
}

/// `40 s ago`, `95 min ago`.
fn ago(ms: u64) -> String {
    match ms / 1_000 {
        seconds @ ..120 => format!("{seconds} s ago"),
        seconds => format!("{} min ago", seconds / 60),
    }
}

/// Passes the lines of an export to `write`, from this partition on.
async fn export(
    cluster: &Cluster,
    origin: Origin,
    from: Partition,
    is_hidden: bool,
    mut write: impl FnMut(&[u8]) -> Result<(), Failure>,
) -> Result<Exported, Failure> {
    let begun = Instant::now();
    let mut progress = Progress::new(Some(PARTITIONS)).hidden_if(is_hidden);
    let (mut keys, mut with_siblings) = (0, 0);
    if from == Partition::new(0) {
        write(&line::start(origin))?;
    }
    let mut pages = pages(cluster, vec![from..=Partition::new(u16::MAX)]);
    let (mut waiting, mut done) = (Vec::new().into_iter(), u64::from(from.number()));
    let (mut under_way, mut window) = (FuturesOrdered::new(), Window::new());
    loop {
        while window.has_capacity(under_way.len())
            && let Some(key) = waiting.next()
        {
            under_way.push_back(read(cluster, key));
        }
        if waiting.len() == 0 {
            // While requests are in flight, take the next page only if it has already arrived.
            let next = if under_way.is_empty() { pages.recv().await } else { pages.try_recv().ok() };
            if let Some(page) = next {
                let page = page?;
                done += page.partitions;
                waiting = page.keys.into_iter();
                continue;
            }
        }
        let Some(read) = under_way.next().await else { break };
        let (key, got) = read?;
        window.saw(got.siblings().iter().flatten().map(Bytes::len).sum());
        // A key without a value was deleted since its page was read.
        if let Some(line) = line::of_key(&key, &got) {
            write(&line)?;
            keys += 1;
            with_siblings += u64::from(got.siblings().len() > 1);
        }
        progress.update(done, || format!("{} keys", grouped(keys)));
    }
    write(&line::end())?;
    Ok(Exported { keys, with_siblings, time: begun.elapsed() })
}

async fn read(cluster: &Cluster, key: Bytes) -> Result<(Bytes, Got), Failure> {
    let got = persist(cluster.timeout(), || cluster.get(&key)).await?;
    Ok((key, got))
}

impl Exported {
    fn in_words(&self, has_resumed: bool) -> String {
        let more = if has_resumed { " more" } else { "" };
        let siblings = match self.with_siblings {
            0 => String::new(),
            count => format!(", {} of them with siblings,", grouped(count)),
        };
        format!("{}{more} keys{siblings} in {:.1} s", grouped(self.keys), self.time.as_secs_f64())
    }
}
