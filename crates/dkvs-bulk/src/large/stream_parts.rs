//! Divides a downloaded stream into the parts that the lines of an export have.

use dkvs_commands::{StreamDecoder, StreamElement};
use tokio::task::yield_now;

use super::outgoing::{Outgoing, PART_LEN};
use super::sort::SortedReader;
use crate::error::Error;

pub(crate) struct StreamParts<'a> {
    key: &'a dkvs::Bytes,
    records: SortedReader<'a>,
    decoder: StreamDecoder,
    /// The elements of the next part so far, and the bytes of their records.
    elements: Vec<StreamElement>,
    len: usize,
}

impl<'a> StreamParts<'a> {
    pub(crate) fn of(key: &'a dkvs::Bytes, stream: &'a Outgoing) -> Result<Self, Error> {
        let records = stream.entries.reader()?;
        Ok(Self { key, records, decoder: StreamDecoder::default(), elements: Vec::new(), len: 0 })
    }

    pub(crate) async fn count(mut self) -> Result<usize, Error> {
        let mut count = 0;
        while self.next().await?.is_some() {
            count += 1;
        }
        Ok(count)
    }

    /// Returns the next part. A long entry gets a part of its own, because its fields alone may nearly reach a line's
    /// limit.
    pub(crate) async fn next(&mut self) -> Result<Option<Vec<StreamElement>>, Error> {
        // Yielding lets other requests make progress, and Ctrl-C be noticed.
        yield_now().await;
        while let Some(record) = self.records.next()? {
            let decoded = self.decoder.decode(&record).map_err(|_| Error::UnknownType(self.key.clone()))?;
            let Some(element) = decoded else { continue };
            let full = if self.len + record.len() > PART_LEN { self.end_part() } else { None };
            self.elements.push(element);
            self.len += record.len();
            if full.is_some() {
                return Ok(full);
            }
        }
        Ok(self.end_part())
    }

    fn end_part(&mut self) -> Option<Vec<StreamElement>> {
        self.len = 0;
        if self.elements.is_empty() { None } else { Some(std::mem::take(&mut self.elements)) }
    }
}
