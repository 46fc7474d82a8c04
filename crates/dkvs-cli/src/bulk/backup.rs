//! `backup`: an export that reads with a strict quorum, is [checksummed](super::checksum), and always begins anew.

use std::io::Write;
use std::path::Path;

use serde_json::json;

use super::checksum::BackupWriter;
use super::export::{Export, Exported};
use super::origin::Origin;
use super::partial::Cursor;
use super::target::Target;
use super::{is_stdout, now_ms, open_strict};
use crate::args::Common;
use crate::failure::Failure;
use crate::interrupt::until_ctrl_c;
use crate::output::{Output, note};
use crate::progress::grouped;

struct Saved {
    exported: Exported,
    file_bytes: u64,
}

pub(super) async fn run(common: &Common, path: &Path, out: &mut Output<impl Write>) -> Result<(), Failure> {
    if is_stdout(path) {
        if out.is_terminal() {
            return Err(Failure::Usage("a backup is binary: name a file, or redirect stdout".into()));
        }
        out.begin_list();
    }
    let (export, origin) = until_ctrl_c(open(common)).await?;
    if is_stdout(path) {
        let saved = to_stdout(&export, &origin, out).await?;
        note(&saved.in_words());
        return Ok(());
    }
    let saved = to_file(&export, &origin, path).await?;
    let json = json!({
        "ok": true,
        "keys": saved.exported.keys,
        "with_siblings": saved.exported.with_siblings,
        "items": saved.exported.items,
        "registers": (!origin.registers_left_out).then_some(saved.exported.registers),
        "file_bytes": saved.file_bytes,
        "started": origin.started,
        "seconds": saved.exported.time.as_secs_f64(),
    });
    out.summary(&saved.in_words(), &json)
}

async fn open(common: &Common) -> Result<(Export, Origin), Failure> {
    let started = now_ms();
    let cluster = open_strict(common).await?;
    let redis_db0 = Some(cluster.client.redis_db0().name().into());
    let export = Export::of(cluster, common, "backup").await?;
    let origin = Origin { redis_db0, ..export.origin(started) };
    Ok((export, origin))
}

async fn to_stdout(export: &Export, origin: &Origin, out: &mut Output<impl Write>) -> Result<Saved, Failure> {
    let saved = save(export, origin, |bytes| out.bytes(bytes).and_then(|()| out.finish())).await;
    // Other operations succeed when their reader closes the pipe, but half a backup is none.
    if let Err(Failure::Stdout(error)) = saved {
        return Err(Failure::File { path: "stdout".into(), error });
    }
    saved
}

async fn to_file(export: &Export, origin: &Origin, path: &Path) -> Result<Saved, Failure> {
    let mut target = Target::for_backup(path, origin)?;
    let saved = save(export, origin, |bytes| target.write(bytes)).await;
    saved.and_then(|saved| target.finish().map(|()| saved)).inspect_err(|_| target.discard())
}

async fn save(
    export: &Export,
    origin: &Origin,
    mut write: impl FnMut(&[u8]) -> Result<(), Failure>,
) -> Result<Saved, Failure> {
    let mut packer = BackupWriter::new();
    let mut file_bytes = 0;
    let mut write = |bytes: Vec<u8>| {
        file_bytes += bytes.len() as u64;
        write(&bytes)
    };
    let exported =
        until_ctrl_c(export.run(origin, Cursor::FIRST, false, |line| write(packer.pack(line)))).await?;
    write(packer.finish())?;
    Ok(Saved { exported, file_bytes })
}

impl Saved {
    fn in_words(&self) -> String {
        format!("{}; the backup has {} bytes", self.exported.in_words(false), grouped(self.file_bytes))
    }
}
