//! Uploads a whole bundle: its directory, and the collections that each leaf names, which are sent before that leaf.
//!
//! Owners delete pages that no register names, unless a *pin* protects them. All these trees share one pin, so each
//! request renews it for everything that was uploaded so far.

use bytes::Bytes;
use dkvs_commands::transaction::{KeyRecord, describe_bundle, paginate};
use dkvs_commands::tree::{PageLimits, TreeBuilder};
use dkvs_commands::{CommandError, EventFlags};
use dkvs_core::register::{Kind, STRING_LEN_MAX};
use dkvs_proto::message::pages::PAGES_LEN_MAX;
use dkvs_proto::page::{Page, PageId};

use super::upload::Receivers;
use crate::driver::Driver;
use crate::error::Error;
use crate::register::RegisterDriver;

/// An [`Upload`](super::upload::Upload) for a bundle. Push all keys and then their expiries, in the order of the
/// directory. Each method fails without a majority of the owners, which ends the upload.
pub struct BundleUpload {
    driver: Driver,
    receivers: Receivers,
    pin: PageId,
    directory: TreeBuilder,
    keys: u64,
    /// The collection of the next key.
    collection: Option<TreeBuilder>,
    /// Pages that are not sent yet, so that small trees share their requests.
    waiting: Vec<Page>,
    waiting_len: usize,
}

impl BundleUpload {
    pub(super) async fn begin(register: &RegisterDriver) -> Result<Self, Error> {
        let mut ids = register.new_page_ids().await?;
        let pin = ids.next(0);
        Ok(Self {
            driver: register.driver.clone(),
            receivers: Receivers::of(register).await?,
            pin,
            directory: TreeBuilder::for_directory(ids, PAGES_LEN_MAX),
            keys: 0,
            collection: None,
            waiting: Vec::new(),
            waiting_len: 0,
        })
    }

    /// Adds an entry to the collection of the next key, in the order of its tree.
    pub async fn push_element(&mut self, entry: Vec<u8>) -> Result<(), Error> {
        let begin = || TreeBuilder::new(self.driver.page_ids(), PAGES_LEN_MAX);
        let batches = self.collection.get_or_insert_with(begin).push(entry);
        self.add(batches).await
    }

    /// Adds a key. Its value consists of the elements pushed since the previous key, or is the value in `record` if
    /// there were none.
    pub async fn push_key(&mut self, name: &[u8], mut record: KeyRecord) -> Result<(), Error> {
        let value = &mut record.value;
        if value.kind == Kind::STRING && value.bytes.len() > STRING_LEN_MAX {
            return Err(Error::Rejected(CommandError::TooLong));
        }
        if let Some((descriptor, batches)) = self.collection.take().and_then(|tree| tree.finish(value.kind)) {
            value.bytes = descriptor.encode();
            self.add(batches).await?;
        } else if value.bytes.len() > PageLimits::default().flat_len_max {
            let (_, pages) = paginate(value, self.driver.page_ids()).map_err(Error::Rejected)?;
            // The order is reversed, because parents sort before their children but must be sent after them.
            self.add(vec![pages.into_values().rev().collect()]).await?;
        }
        self.keys += 1;
        let batches = self.directory.push(record.encode(name));
        self.add(batches).await
    }

    /// Adds the entry of an expiry.
    pub async fn push_expiry(&mut self, entry: Vec<u8>) -> Result<(), Error> {
        let batches = self.directory.push(entry);
        self.add(batches).await
    }

    /// Returns the descriptor, which a change may store within ten seconds. The bundle must have a key, or some
    /// `flags`.
    pub async fn finish(mut self, flags: EventFlags) -> Result<Bytes, Error> {
        if self.keys == 0 && !flags.is_empty() {
            let batches = self.directory.push(KeyRecord::anchor_entry());
            self.add(batches).await?;
        }
        self.flush().await?;
        let (root, batches) =
            self.directory.into_root().ok_or_else(|| Error::Rejected(CommandError::Malformed))?;
        self.receivers.write_last(self.pin, root.id, batches).await?;
        Ok(describe_bundle(root, self.keys, flags).bytes)
    }

    /// Queues pages for sending. Children must come before their parents.
    async fn add(&mut self, batches: Vec<Vec<Page>>) -> Result<(), Error> {
        for page in batches.into_iter().flatten() {
            self.waiting_len += page.bytes().len();
            self.waiting.push(page);
            if self.waiting_len >= PAGES_LEN_MAX {
                self.flush().await?;
            }
        }
        Ok(())
    }

    /// Sends the queued pages. An owner accepts a page only after its children, so each level needs a request of its
    /// own.
    async fn flush(&mut self) -> Result<(), Error> {
        let mut pages = std::mem::take(&mut self.waiting);
        self.waiting_len = 0;
        pages.sort_by_key(|page| page.id().level());
        for level in pages.chunk_by(|a, b| a.id().level() == b.id().level()) {
            self.receivers.write(self.pin, level.to_vec()).await?;
        }
        Ok(())
    }
}
