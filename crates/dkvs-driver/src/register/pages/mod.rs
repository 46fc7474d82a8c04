//! Large collections in the client: reads of one version over several requests, and uploads.
//!
//! A large collection is a tree of [pages](dkvs_proto::page), and its register holds only a *descriptor*, which names
//! the root. Pages never change. So once a descriptor is known to be decided, any owner may serve its pages. Owners
//! *sweep* (delete) a tree that no register names. So long reads and uploads *pin* their tree, which exempts it for ten
//! seconds at a time.
//!
//! - [`reader`] fetches the pages that a command needs, or all of them.
//! - [`download`] streams all entries in their order. `pin_keeper.rs` renews its pins, so that it may take any time.
//! - [`upload`] sends a tree to a register's owners, before one change stores its descriptor.
//! - [`bundle_upload`] does that for all trees of a bundle.
//! - [`key_sizes`] lists the keys of a bundle.

pub mod bundle_upload;
pub mod download;
pub mod key_sizes;
mod pin_keeper;
pub mod reader;
pub mod upload;

use dkvs_commands::{Command, CommandError, Reply, Slot};
use dkvs_core::register::bundle::is_bundle;
use dkvs_core::register::state::Reading;
use dkvs_core::register::{Kind, Value};
use dkvs_metrics::memory::{self, Share};
use dkvs_proto::page::Descriptor;
use futures::future::BoxFuture;
use tokio::time::Instant;

use self::download::Download;
use self::reader::PageReader;
use super::snapshot::with_clock;
use super::{Changed, RegisterDriver, RegisterSnapshot, Versioned};
use crate::error::Error;

/// A register's value as it is stored, with a reader for its pages.
pub struct Opened {
    /// The value or its descriptor.
    pub slot: Slot,
    /// The register's version.
    pub version: u64,
    /// Fetches the pages of the value.
    pub reader: PageReader,
    /// The time of the read by a server's clock, or 0 if the server has not reported one.
    pub(crate) clock: Reading,
}

impl Opened {
    /// The number of keys, if this is a bundle. Some may have expired.
    #[must_use]
    pub fn key_count(&self) -> u64 {
        self.slot.value.as_ref().and_then(Descriptor::of).map_or(0, |descriptor| descriptor.key_count())
    }

    /// The snapshot on which to run commands, with pages from its [reader](PageReader::run).
    #[must_use]
    pub fn snapshot(&self) -> RegisterSnapshot {
        RegisterSnapshot {
            slot: self.slot.clone(),
            version: self.version,

            clock: self.clock,
            is_bundle: is_bundle(&self.reader.register.name),
        }
    }
}

impl RegisterDriver {
    /// Reads the value, or the descriptor of a large collection.
    ///
    /// # Errors
    /// Fails without a majority of the owners.
    pub fn open(&self) -> BoxFuture<'_, Result<Opened, Error>> {
        Box::pin(async move {
            self.await_meeting().await?;
            let decided = self.read(&Command::FetchClocked).await?;
            let (value, clock) = with_clock(decided.reply()?)?;
            let reader = PageReader::new(self.clone(), value.as_ref());
            let slot = Slot::new(value, self.driver.wall_ms());
            Ok(Opened { slot, version: decided.version, reader, clock })
        })
    }

    /// Begins the upload of a new tree to the owners.
    ///
    /// # Errors
    /// Fails without a majority of the owners, or if the cluster does not support pages yet.
    pub async fn begin_upload(&self) -> Result<upload::Upload, Error> {
        Box::pin(upload::Upload::begin(self)).await
    }

    /// Begins the upload of a whole bundle. This must be the bundle's register.
    ///
    /// # Errors
    /// Fails without a majority of the owners, or if the cluster does not support bundles yet.
    pub async fn begin_bundle_upload(&self) -> Result<bundle_upload::BundleUpload, Error> {
        Box::pin(bundle_upload::BundleUpload::begin(self)).await
    }

    /// Waits until the servers have met, which a new cluster needs for its registers.
    async fn await_meeting(&self) -> Result<(), Error> {
        let deadline = self.driver.allow_for_start(Instant::now() + self.timeout);
        self.driver.with_registers(deadline).await.map(drop)
    }

    /// Makes the reply to [`Command::Fetch`] for a string that is too long for a server's reply.
    pub fn fetch_long(&self) -> BoxFuture<'_, Result<Changed<Reply>, Error>> {
        Box::pin(async move {
            let _permit = self.driver.registers().long_fetches.acquire().await;
            loop {
                let is_string = |download: &Download| download.stored.kind == Kind::PAGED_STRING;
                if let Some(download) = Download::of(self.open().await?).filter(is_string) {
                    return join_chunks(download).await;
                }
                // Another value has replaced the string.
                let decided = self.read(&Command::Fetch).await?;
                let result = decided.reply()?;
                if result != Reply::Error(CommandError::ReplyTooLong) {
                    return Ok(Changed { version: decided.version, result });
                }
            }
        })
    }
}

/// Downloads a string that is stored in pages. A front end on a small server refuses a string that exceeds its share of
/// the memory.
async fn join_chunks(mut download: Download) -> Result<Changed<Reply>, Error> {
    let Versioned { version, expires, .. } = download.stored;
    if download.flat_len > memory::share(Share::StepValue) {
        return Ok(Changed { version, result: Reply::Error(CommandError::LongReplyTooLong) });
    }
    let mut bytes = Vec::with_capacity(download.flat_len);
    while let Some(chunks) = download.next_entries().await? {
        for chunk in chunks {
            bytes.extend_from_slice(&chunk);
        }
    }
    if bytes.len() != download.flat_len {
        return Err(Error::Rejected(CommandError::Malformed));
    }
    Ok(Changed { version, result: Reply::Whole(Some(Value { expires, ..Value::string(bytes) })) })
}
