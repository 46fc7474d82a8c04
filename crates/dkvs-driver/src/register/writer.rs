//! Tells which front end runs the commands of a bundle.

use std::future::ready;

use dkvs_commands::transaction::{WriterHeader, read_header};

use super::Opened;
use crate::error::Error;

impl Opened {
    /// The header that names the bundle's writer, if it has had one. That front end may have ended since.
    ///
    /// # Errors
    /// Fails if no owner can supply the header.
    pub async fn writer(&mut self) -> Result<Option<WriterHeader>, Error> {
        let bundle = self.slot.value.as_ref();
        self.reader.run(|pages| ready(read_header(bundle, &pages))).await?.map_err(Error::Rejected)
    }
}
