//! Reads and copies values that may be stored as a B-tree of [pages](crate::register::pages), for blocked commands and
//! `COPY`.

use dkvs_commands::Slot;
use dkvs_core::register::Value;
use dkvs_core::register::state::Reading;
use dkvs_proto::page::Descriptor;

use crate::error::Error;
use crate::register::pages::upload::UploadSource;
use crate::register::{Opened, PageReader, RegisterDriver};

impl RegisterDriver {
    /// Like [`open`](Self::open), but sends no request: `value` is what a read or a watch has already returned. The
    /// result's version and time are 0.
    #[must_use]
    pub fn open_known(&self, value: Option<Value>) -> Opened {
        let reader = PageReader::new(self.clone(), value.as_ref());
        Opened { slot: Slot::new(value, 0), version: 0, reader, clock: Reading::anonymous(0) }
    }

    /// Copies the pages of `source`'s value, if it has any, to this register's owners. A command may then store that
    /// value here, within ten seconds.
    ///
    /// # Errors
    /// Fails without a majority of the owners. No value was changed.
    pub async fn copy_pages(&self, source: &mut Opened) -> Result<(), Error> {
        let Some(root) = Descriptor::root_of(source.slot.value.as_ref()) else { return Ok(()) };
        self.upload(root, UploadSource::Owners(&mut source.reader)).await
    }
}
