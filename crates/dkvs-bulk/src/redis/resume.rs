//! Lets an import into a bundle resume after an interruption. A bundle is stored atomically, so the cluster has no
//! partial progress. The progress is saved in a directory that the user names:
//!
//! ```text
//!   keys, values     what has been read, as the sort of a bundle writes it
//!   progress.json    how much of those files counts, its checksums, and the cursor of the scan at that point
//! ```
//! A `SCAN` cursor is valid only in the Redis process that returned it. So the import starts over if a Redis has
//! restarted. It also does if the progress is old, or if Redis has lost most of its keys since.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use dkvs::WallMs;
use serde::{Deserialize, Serialize};

use super::info::Info;
use super::peer::failed;
use super::topology::Topology;
use super::url::RedisUrl;
use crate::bundle::{BundleCollector, Collected};
use crate::cluster::Clock;
use crate::error::Error;
use crate::format::number_of;
use crate::large::{adopt_salt, salt};
use crate::terminal::{ago, note};

const KEYS: &str = "keys";
const VALUES: &str = "values";
const PROGRESS: &str = "progress.json";

/// The longest pause between two saves. The first pauses are shorter: each is as long as the import has run so far.
const SAVE_PAUSE_MAX: Duration = Duration::from_secs(10);

/// The maximum age of saved progress. Anything older is more likely a leftover than an interruption.
const IDLE_MS_MAX: u64 = 3_600_000;

const CHECKSUM_BUFFER_LEN: usize = 1 << 20;

/// The directory of an import that can be resumed.
pub(super) struct Resume {
    directory: PathBuf,
    files: [File; 2],
    saved: Saved,
    clock: Clock,
    /// Whether an earlier run has read some of the keys.
    pub(super) has_resumed: bool,
    opened: Instant,
    next_save: Duration,
}

/// How far the scan of a Redis's servers has come.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(super) struct ScanPosition {
    /// The index of the server being scanned. Those before it are complete.
    pub(super) server: usize,
    pub(super) cursor: u64,
    /// The number of keys found on that server so far.
    pub(super) seen: u64,
    /// That server's count of evicted keys when its scan began.
    pub(super) evicted_before: Option<u64>,
}

#[derive(Serialize, Deserialize)]
struct Saved {
    identity: Identity,
    started: WallMs,
    saved_at: WallMs,
    /// The number of keys that Redis had when the first run began.
    source_keys: u64,
    salt: u64,
    position: ScanPosition,
    collected: Collected,
    checksums: [Checksum; 2],
}

/// The CRC-32 of the first bytes of a file.
#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Checksum {
    len: u64,
    crc: u32,
}

/// What must be unchanged for an import to resume.
#[derive(PartialEq, Eq, Serialize, Deserialize)]
struct Identity {
    release: String,
    from_database: i64,
    into_database: u8,
    run_ids: Vec<String>,
    slots: Vec<Vec<(u32, u32)>>,
}

impl Resume {
    /// Returns the collector with the keys that earlier runs have read.
    pub(super) async fn open(
        directory: &Path,
        topology: &Topology,
        url: &RedisUrl,
        db: u8,
        clock: Clock,
    ) -> Result<(Self, BundleCollector), Error> {
        let identity = Identity::of(topology, url, db).await?;
        let mut source_keys = 0;
        for server in 0..topology.servers() {
            source_keys += topology.connect(server).await?.size().await?.unwrap_or(0);
        }
        let at_directory = |error| Error::File { path: directory.into(), error };
        let files = open_files(directory).map_err(at_directory)?;
        let now = clock.timestamp();
        let earlier = read_saved(directory, &identity, source_keys, &files, now).map_err(at_directory)?;
        let has_resumed = earlier.is_some();
        let saved = earlier.unwrap_or_else(|| Saved {
            identity,
            started: now,
            saved_at: now,
            source_keys,
            salt: salt(),
            position: ScanPosition::default(),
            collected: Collected::default(),
            checksums: Default::default(),
        });
        let directory = directory.into();
        let resume = Self {
            directory,
            files,
            saved,
            clock,
            has_resumed,
            opened: Instant::now(),
            next_save: Duration::ZERO,
        };
        // The progress is written before the files are truncated: discarded progress must not outlast the bytes that it
        // describes.
        resume.write_saved().map_err(at_directory)?;
        let collector = BundleCollector::in_files(db, &resume.files, resume.saved.collected.clone());
        Ok((resume, collector.map_err(at_directory)?))
    }

    pub(super) fn position(&self) -> ScanPosition {
        self.saved.position
    }

    /// When the first run began, in words.
    pub(super) fn began(&self) -> String {
        ago(self.clock.timestamp().saturating_sub(self.saved.started))
    }

    pub(super) fn is_save_due(&self) -> bool {
        self.opened.elapsed() >= self.next_save
    }

    /// Saves the progress durably. The collector must hold exactly the keys before `position`.
    pub(super) fn save(
        &mut self,
        position: ScanPosition,
        collector: &mut BundleCollector,
    ) -> Result<(), Error> {
        let mut save = || {
            self.saved.collected = collector.flush()?;
            self.saved.position = position;
            self.saved.saved_at = self.clock.timestamp();
            for (file, checksum) in self.files.iter().zip(&mut self.saved.checksums) {
                file.sync_data()?;
                *checksum = checksum.extended(file, file.metadata()?.len())?;
            }
            self.write_saved()
        };
        save().map_err(|error| self.failure(error))?;
        let elapsed = self.opened.elapsed();
        self.next_save = elapsed + elapsed.min(SAVE_PAUSE_MAX);
        Ok(())
    }

    /// An error of the files in the directory.
    pub(super) fn failure(&self, error: io::Error) -> Error {
        Error::File { path: self.directory.clone(), error }
    }

    /// Deletes the import's files, and the directory unless it contains others.
    pub(super) fn remove(self) {
        for name in [PROGRESS, KEYS, VALUES] {
            if let Err(error) = fs::remove_file(self.directory.join(name)) {
                note(&format!("cannot remove {}: {error}", self.directory.join(name).display()));
            }
        }
        let _may_have_others = fs::remove_dir(&self.directory);
    }

    fn write_saved(&self) -> io::Result<()> {
        let mut file = tempfile::NamedTempFile::new_in(&self.directory)?;
        file.write_all(&serde_json::to_vec(&self.saved)?)?;
        file.as_file().sync_data()?;
        file.persist(self.directory.join(PROGRESS))?;
        File::open(&self.directory)?.sync_all()
    }
}

impl Checksum {
    /// The checksum of the file's first `len` bytes. Reads only the bytes that `self` does not cover yet.
    fn extended(self, file: &File, len: u64) -> io::Result<Self> {
        let mut hasher = crc32fast::Hasher::new_with_initial(self.crc);
        let mut buffer = vec![0; CHECKSUM_BUFFER_LEN];
        for offset in (self.len..len).step_by(CHECKSUM_BUFFER_LEN) {
            let part =
                &mut buffer[..usize::try_from(len - offset).unwrap_or(usize::MAX).min(CHECKSUM_BUFFER_LEN)];
            file.read_exact_at(part, offset)?;
            hasher.update(part);
        }
        Ok(Self { len, crc: hasher.finalize() })
    }

    fn fits(self, file: &File) -> bool {
        Self::default().extended(file, self.len).is_ok_and(|found| found == self)
    }
}

impl Identity {
    async fn of(topology: &Topology, url: &RedisUrl, db: u8) -> Result<Self, Error> {
        let mut run_ids = Vec::new();
        for server in 0..topology.servers() {
            let info = Info::of(&topology.connect(server).await?, "server").await?;
            let reason = "it does not tell its run_id, so a restart would go unnoticed. Allow INFO, or leave \
                out --resume";
            run_ids.push(info.text("run_id").ok_or_else(|| failed(url, reason))?.to_owned());
        }
        Ok(Self {
            release: env!("CARGO_PKG_VERSION").into(),
            from_database: url.database,
            into_database: number_of(db),
            run_ids,
            slots: topology.slots(),
        })
    }
}

/// Opens and locks the two files. They hold all values, so only their owner may read them. Files of another program are
/// never overwritten.
fn open_files(directory: &Path) -> io::Result<[File; 2]> {
    if directory.is_file() {
        return Err(io::Error::other("it is a file, and --resume needs a directory"));
    }
    DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    let has_bytes = |name| fs::metadata(directory.join(name)).is_ok_and(|file| file.len() > 0);
    let is_ours = || fs::read(directory.join(PROGRESS)).is_ok_and(|text| text.starts_with(b"{\"identity\":"));
    if [PROGRESS, KEYS, VALUES].into_iter().any(has_bytes) && !is_ours() {
        return Err(io::Error::other("it has files that no import has written: name an empty directory"));
    }
    let open = |name| {
        OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .mode(0o600)
            .open(directory.join(name))
    };
    let keys = open(KEYS)?;
    keys.try_lock().map_err(|_| io::Error::other("another import is using it"))?;
    Ok([keys, open(VALUES)?])
}

/// The progress of an earlier run, if this run can resume from it. Otherwise prints why not.
fn read_saved(
    directory: &Path,
    identity: &Identity,
    source_keys: u64,
    files: &[File; 2],
    now: WallMs,
) -> io::Result<Option<Saved>> {
    let text = match fs::read(directory.join(PROGRESS)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        text => text?,
    };
    let databases = |identity: &Identity| (identity.from_database, identity.into_database);
    let is_intact =
        |saved: &Saved| saved.checksums.iter().zip(files).all(|(checksum, file)| checksum.fits(file));
    let reason = match serde_json::from_slice::<Saved>(&text) {
        Ok(saved) if saved.collected.is_empty() => return Ok(None),
        Ok(saved) if databases(&saved.identity) != databases(identity) => {
            let (from, into) = databases(&saved.identity);
            return Err(io::Error::other(format!(
                "it has the progress of an import from database {from} into {into}: check the URL and --db, or \
                 remove it"
            )));
        }
        Ok(saved) if saved.identity != *identity => {
            "it is of another Redis or release, or Redis has restarted or moved slots since"
        }
        Ok(saved) if now.abs_diff(saved.saved_at) > IDLE_MS_MAX => "it is more than an hour old",
        Ok(saved) if source_keys < saved.source_keys / 2 => "Redis has lost most of its keys since",
        Ok(saved) if is_intact(&saved) && adopt_salt(saved.salt) => return Ok(Some(saved)),
        Ok(_) | Err(_) => "its files cannot be used",
    };
    note(&format!("beginning anew, and not from {}: {reason}", directory.display()));
    Ok(None)
}
