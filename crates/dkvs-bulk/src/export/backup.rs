//! `backup`: an export that reads with a strict quorum, is checksummed, and is never resumed.

use std::io::Write;
use std::path::Path;

use serde_json::{Value, json};

use super::Export;
use super::target::Target;
use crate::Report;
use crate::cluster::Cluster;
use crate::error::Error;
use crate::format::{BackupWriter, Cursor, Header};
use crate::terminal::{grouped, note, until_ctrl_c};

pub struct Backup {
    export: Export,
    header: Header,
}

impl Backup {
    /// Prepares a backup. It will contain every write acknowledged before this call, provided that the read quorum of
    /// `cluster` overlaps every write's quorum.
    pub async fn of(cluster: Cluster, accepts_minority: bool) -> Result<Self, Error> {
        let export = Export::of(cluster, accepts_minority, "backup").await?;
        let header = export.header();
        Ok(Self { export, header })
    }

    pub async fn to_stdout(&self, stdout: &mut dyn Write) -> Result<(), Error> {
        // Other operations succeed when their reader closes the pipe, but a partial backup is useless.
        let failed = |error| Error::File { path: "stdout".into(), error };
        let write = |bytes: &[u8]| stdout.write_all(bytes).and_then(|()| stdout.flush()).map_err(failed);
        note(&self.save(write).await?.words);
        Ok(())
    }

    pub async fn to_file(&self, path: &Path) -> Result<Report<Value>, Error> {
        let mut target = Target::for_backup(path, &self.header)?;
        let saved = self.save(|bytes| target.write(bytes)).await;
        saved.and_then(|saved| target.finish().map(|()| saved)).inspect_err(|_| target.discard())
    }

    async fn save(&self, mut write: impl FnMut(&[u8]) -> Result<(), Error>) -> Result<Report<Value>, Error> {
        let mut packer = BackupWriter::new();
        let mut file_bytes = 0;
        let mut write = |bytes: Vec<u8>| {
            file_bytes += bytes.len() as u64;
            write(&bytes)
        };
        let lines = self.export.run(&self.header, Cursor::FIRST, false, |line| write(packer.pack(line)));
        let exported = until_ctrl_c(lines).await?;
        write(packer.finish())?;
        let json = json!({
            "ok": true,
            "keys": exported.keys,
            "with_siblings": exported.with_siblings,
            "items": exported.items,
            "registers": exported.registers,
            "file_bytes": file_bytes,
            "started": self.header.started,
            "seconds": exported.seconds,
        });
        let words = format!("{}; the backup has {} bytes", exported.in_words(), grouped(file_bytes));
        Ok(Report { words, json, refused: 0 })
    }
}
