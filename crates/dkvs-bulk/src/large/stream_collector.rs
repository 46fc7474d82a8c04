//! Collects and validates the elements of a Redis stream for an import or a restore.
//!
//! A file or a Redis supplies [elements](StreamElement). They become records, which are sorted and stored like the
//! entries of any other collection. Servers do not validate such a value, so all checks are here.

use dkvs::register::Kind;
use dkvs_commands::{Element, StreamElement, StreamEncoder};

use super::fingerprint::Fingerprinter;
use super::{Collector, Keep, Payload};
use crate::error::InputError;

/// Collects the elements of a stream of any size.
pub(crate) struct StreamCollector {
    encoder: StreamEncoder,
    hasher: Fingerprinter,
    records: Collector,
}

impl StreamCollector {
    pub(crate) fn new(keep: Keep) -> Self {
        Self {
            encoder: StreamEncoder::default(),
            hasher: Fingerprinter::new(Kind::STREAM),
            records: Collector::new(Kind::STREAM, keep),
        }
    }

    /// The bytes that the elements so far would take as a flat value: one byte string, instead of a tree.
    pub(crate) fn flat_len(&self) -> usize {
        self.records.flat_len()
    }

    pub(crate) fn push(&mut self, element: &StreamElement) -> Result<(), InputError> {
        for record in self.encoder.encode(element).map_err(|reason| reason.to_string())? {
            self.records.push(Element { name: &record, ..Element::default() })?;
        }
        self.hasher.add_decoded(element);
        Ok(())
    }

    pub(crate) fn finish(self) -> Result<Payload, InputError> {
        self.encoder.finish().map_err(|reason| reason.to_string())?;
        let mut value = self.records.finish()?.expect("a whole stream has the record of its counters");
        if let Payload::Large(large) = &mut value {
            // The fingerprint is computed from the elements. Equal streams may be divided into records differently, so
            // one from the records would not be comparable.
            large.fingerprint = self.hasher.fingerprint;
        }
        Ok(value)
    }
}
