//! The output file of an export or a backup. It has a temporary name until it is complete and durable.

use std::fs::{File, OpenOptions, Permissions};
use std::io::{self, BufWriter, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use dkvs_core::text::GZIP_MAGIC;
use flate2::Compression;
use flate2::write::GzEncoder;

use super::resume::{ResumePoint, resume_point};
use crate::error::Error;
use crate::format::Header;
use crate::terminal::{check_path, note, one_line};

/// The suffix of an unfinished export.
const PARTIAL: &str = ".partial";

/// The most symbolic links that are followed in a chain, as in Linux.
const LINKS_MAX: usize = 40;

/// Extensions that promise a format which an export does not write.
const OTHER_FORMATS: [&str; 9] = ["zst", "xz", "bz2", "lz4", "zip", "7z", "tar", "tgz", "csv"];

/// An unfinished file.
pub(super) struct Target {
    pub(super) partial: PathBuf,
    /// The final name. `None` for pipes and devices, which are written directly.
    whole: Option<PathBuf>,
    sink: Sink,
}

enum Sink {
    Plain(BufWriter<File>),
    Gzip(Box<GzEncoder<File>>),
}

impl Target {
    /// Opens a new file, or with `may_resume` the one that a recent export has left.
    pub(super) fn open(path: &Path, header: &Header, may_resume: bool) -> Result<(Self, ResumePoint), Error> {
        check_path(path).map_err(Error::Usage)?;
        let is_gzip = is_gzip(path)?;
        if is_gzip && may_resume {
            return Err(Error::Usage("a compressed export cannot be resumed: leave out --resume".into()));
        }
        Self::open_with(path, header, may_resume, |file| {
            if is_gzip {
                Sink::Gzip(Box::new(GzEncoder::new(file, Compression::fast())))
            } else {
                Sink::Plain(BufWriter::new(file))
            }
        })
    }

    /// Opens a new file for a backup, whose bytes arrive compressed.
    pub(super) fn for_backup(path: &Path, header: &Header) -> Result<Self, Error> {
        check_path(path).map_err(Error::Usage)?;
        let extension = extension(path);
        if OTHER_FORMATS.contains(&extension.as_str()) {
            return Err(Error::Usage(format!("a backup is gzip, and no .{extension} file: name it .gz")));
        }
        Ok(Self::open_with(path, header, false, |file| Sink::Plain(BufWriter::new(file)))?.0)
    }

    fn open_with(
        path: &Path,
        header: &Header,
        may_resume: bool,
        sink: impl Fn(File) -> Sink,
    ) -> Result<(Self, ResumePoint), Error> {
        let failed = |error| Error::File { path: path.into(), error };
        if path.metadata().is_ok_and(|metadata| !metadata.is_file()) {
            let file = OpenOptions::new().write(true).open(path).map_err(failed)?;
            return Ok((
                Self { partial: path.into(), whole: None, sink: sink(file) },
                ResumePoint::BEGINNING,
            ));
        }
        let whole = resolve_links(path).map_err(failed)?;
        let mut partial = whole.clone();
        partial.as_mut_os_string().push(PARTIAL);
        let (file, resume) = open_partial(&partial, header, may_resume)?;
        Ok((Self { partial, whole: Some(whole), sink: sink(file) }, resume))
    }

    /// Whether another run can resume the file. A gzip stream cannot be truncated at a line.
    pub(super) fn can_resume(&self) -> bool {
        self.whole.is_some() && matches!(self.sink, Sink::Plain(_))
    }

    pub(super) fn write(&mut self, line: &[u8]) -> Result<(), Error> {
        self.writer().write_all(line).map_err(|error| self.failed(error))
    }

    pub(super) fn flush(&mut self) -> Result<(), Error> {
        self.writer().flush().map_err(|error| self.failed(error))
    }

    /// Syncs the complete file and renames it.
    pub(super) fn finish(&mut self) -> Result<(), Error> {
        let mut finish = || {
            let file = match &mut self.sink {
                Sink::Plain(writer) => writer.flush().map(|()| writer.get_ref())?,
                Sink::Gzip(encoder) => encoder.try_finish().map(|()| encoder.get_ref())?,
            };
            let Some(whole) = &self.whole else { return Ok(()) };
            // After a power cut, the name must refer neither to half a file nor to the previous export.
            file.sync_all()?;
            std::fs::rename(&self.partial, whole)?;
            // Some systems cannot open or sync a directory.
            let _is_synced = File::open(whole.with_file_name(".")).and_then(|directory| directory.sync_all());
            Ok(())
        };
        finish().map_err(|error| self.failed(error))
    }

    /// Removes the unfinished file, which may have filled the disk.
    pub(super) fn discard(self) {
        if self.whole.is_some() {
            let _stays_for_the_next_run = std::fs::remove_file(&self.partial);
        }
    }

    fn writer(&mut self) -> &mut dyn Write {
        match &mut self.sink {
            Sink::Plain(writer) => writer,
            Sink::Gzip(encoder) => encoder,
        }
    }

    fn failed(&self, error: io::Error) -> Error {
        Error::File { path: self.partial.clone(), error }
    }
}

/// Whether the file name implies gzip. Fails if it implies a format that an export does not write.
fn is_gzip(path: &Path) -> Result<bool, Error> {
    let extension = extension(path);
    if OTHER_FORMATS.contains(&extension.as_str()) {
        return Err(Error::Usage(format!(
            "an export has lines of JSON, and is no .{extension} file: name it .jsonl, or .jsonl.gz for gzip, or \
             pipe 'export -' into another program"
        )));
    }
    Ok(matches!(extension.as_str(), "gz" | "gzip"))
}

fn extension(path: &Path) -> String {
    path.extension().unwrap_or_default().to_string_lossy().to_ascii_lowercase()
}

/// Resolves symbolic links, which a rename would replace. The target need not exist.
fn resolve_links(path: &Path) -> io::Result<PathBuf> {
    let mut path = path.to_owned();
    for _ in 0..LINKS_MAX {
        if !path.is_symlink() {
            return Ok(path);
        }
        path = path.with_file_name(path.read_link()?);
    }
    Err(io::Error::other("its symbolic links form a loop"))
}

/// Opens and locks the unfinished file, and truncates it at the resume point.
fn open_partial(path: &Path, header: &Header, may_resume: bool) -> Result<(File, ResumePoint), Error> {
    let shown = path.display();
    let failed = |error| Error::File { path: path.into(), error };
    let mut options = OpenOptions::new();
    // The file holds all data of the cluster, so only its owner may read it.
    options.read(true).write(true).create(true).truncate(false).mode(0o600);
    let mut file = options.open(path).map_err(failed)?;
    if file.try_lock().is_err() {
        return Err(Error::Usage(format!("another export or backup is writing {shown}")));
    }
    let mut magic = [0; GZIP_MAGIC.len()];
    // A compressed file that an earlier run has left cannot be resumed, so it is overwritten.
    let mut resume = if file.read_exact(&mut magic).is_ok() && magic == GZIP_MAGIC {
        ResumePoint::BEGINNING
    } else {
        resume_point(&mut file, header, may_resume).map_err(failed)?.map_err(|reason| {
            let reason = one_line(&reason);
            Error::Usage(format!("cannot use {shown}: {reason}. Remove it, or choose another name"))
        })?
    };
    if resume.len > 0 && !resume.is_recent(header) {
        note(&format!("beginning anew: {shown} is from an earlier export, and would lack the changes since"));
        resume = ResumePoint::BEGINNING;
    }
    // A file that was there already keeps its mode when it is opened. Some file systems have no modes.
    let _ = file.set_permissions(Permissions::from_mode(0o600));
    file.set_len(resume.len).map_err(failed)?;
    file.seek(SeekFrom::Start(resume.len)).map_err(failed)?;
    Ok((file, resume))
}
