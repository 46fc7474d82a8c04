//! `export`: writes all keys with their siblings, one line for each.

use std::fs::{File, OpenOptions};
use std::io::{self, BufWriter, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use dkvs::{Bytes, Got, Partition};
use futures::StreamExt;
use futures::stream::FuturesOrdered;
use serde::Serialize;

use super::line::Origin;
use super::partial::{self, Place};
use super::window::Window;
use super::{PARTITIONS, line, pages, persist};
use crate::connect::Cluster;
use crate::failure::Failure;
use crate::output::{Format, Output, note};
use crate::progress::{Progress, grouped};

/// The end of the name of an unfinished export.
const PARTIAL: &str = ".partial";

/// The results of an export.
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
    seconds: f64,
}

pub(super) async fn to_stdout(cluster: &Cluster, out: &mut Output<impl Write>) -> Result<(), Failure> {
    let is_on_terminal = out.is_terminal();
    let exported = export(cluster, Partition::new(0), is_on_terminal, |line| out.bytes(line)).await?;
    out.finish()?;
    note(&exported.in_words(false));
    Ok(())
}

pub(super) async fn to_file(
    cluster: &Cluster,
    path: &Path,
    out: &mut Output<impl Write>,
) -> Result<(), Failure> {
    let (mut target, place) = Target::open(path, &Origin::of(&cluster.client.ring()))?;
    let has_resumed = place.len > 0;
    if has_resumed {
        let percent = u64::from(place.from.number()) * 100 / PARTITIONS;
        note(&format!("going on with {}, which has {percent}% of the keys", target.partial.display()));
    }
    let exported = tokio::select! {
        exported = export(cluster, place.from, false, |line| target.write(line)) => exported,
        _ = tokio::signal::ctrl_c() => Err(Failure::Interrupted { can_go_on: true }),
    };
    // Also keep the lines of an export that has failed: the next one goes on after them.
    target.flush()?;
    let exported = exported?;
    target.finish(path)?;
    match out.format() {
        Format::Text | Format::Raw => out.text(format_args!("OK {}\n", exported.in_words(has_resumed))),
        Format::Json => {
            let Exported { keys, with_siblings, time } = exported;
            out.json(&ExportedJson {
                ok: true,
                keys,
                with_siblings,
                has_resumed,
                seconds: time.as_secs_f64(),
            })
        }
    }
}

/// Passes the lines of an export to `write`, from this partition on.
async fn export(
    cluster: &Cluster,
    from: Partition,
    is_hidden: bool,
    mut write: impl FnMut(&[u8]) -> Result<(), Failure>,
) -> Result<Exported, Failure> {
    let begun = Instant::now();
    let mut progress = Progress::new(Some(PARTITIONS)).hidden_if(is_hidden);
    let (mut keys, mut with_siblings) = (0, 0);
    if from == Partition::new(0) {
        write(&line::start(Origin::of(&cluster.client.ring())))?;
    }
    let mut pages = pages(cluster, vec![from..=Partition::new(u16::MAX)]);
    let (mut waiting, mut done) = (Vec::new().into_iter(), u64::from(from.number()));
    let (mut under_way, mut window) = (FuturesOrdered::new(), Window::new());
    loop {
        while window.has_room(under_way.len())
            && let Some(key) = waiting.next()
        {
            under_way.push_back(read(cluster, key));
        }
        if waiting.len() == 0 {
            // While requests are under way, take the next page only if it is here already.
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

/// An unfinished file.
struct Target {
    partial: PathBuf,
    file: BufWriter<File>,
    /// Pipes and devices are written as they are.
    is_regular: bool,
}

impl Target {
    /// Opens the file that an interrupted export has left, or a new one.
    fn open(path: &Path, origin: &Origin) -> Result<(Self, Place), Failure> {
        let is_regular = path.metadata().map_or(true, |metadata| metadata.is_file());
        let partial = if is_regular {
            let mut name = path.as_os_str().to_owned();
            name.push(PARTIAL);
            PathBuf::from(name)
        } else {
            path.to_owned()
        };
        let failed = |error| Failure::File { path: partial.clone(), error };
        if !is_regular {
            let file = BufWriter::new(OpenOptions::new().write(true).open(&partial).map_err(failed)?);
            return Ok((Self { partial, file, is_regular }, Place { len: 0, from: Partition::new(0) }));
        }
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true).truncate(false);
        // The file holds all data of the cluster, so only its owner may read it.
        #[cfg(unix)]
        std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
        let mut file = options.open(&partial).map_err(failed)?;
        if file.try_lock().is_err() {
            return Err(Failure::Usage(format!("another export is writing {}", partial.display())));
        }
        let place = partial::place(&mut file, origin).map_err(failed)?.map_err(|reason| {
            let partial = partial.display();
            Failure::Usage(format!(
                "cannot go on with {partial}: {reason}. Remove it, or choose another name"
            ))
        })?;
        // A file that was there already keeps its mode when it is opened. Some file systems have no modes.
        #[cfg(unix)]
        let _ = file.set_permissions(std::os::unix::fs::PermissionsExt::from_mode(0o600));
        file.set_len(place.len).map_err(failed)?;
        file.seek(SeekFrom::Start(place.len)).map_err(failed)?;
        Ok((Self { partial, file: BufWriter::new(file), is_regular }, place))
    }

    fn write(&mut self, line: &[u8]) -> Result<(), Failure> {
        self.file.write_all(line).map_err(|error| self.failed(error))
    }

    fn flush(&mut self) -> Result<(), Failure> {
        self.file.flush().map_err(|error| self.failed(error))
    }

    /// Gives the whole file its name.
    fn finish(&mut self, path: &Path) -> Result<(), Failure> {
        if self.is_regular {
            // After a power cut, the name must not stand for half a file.
            self.file.get_ref().sync_all().map_err(|error| self.failed(error))?;
            std::fs::rename(&self.partial, path).map_err(|error| self.failed(error))?;
        }
        Ok(())
    }

    fn failed(&self, error: io::Error) -> Failure {
        Failure::File { path: self.partial.clone(), error }
    }
}
