//! Streams on their way into a cluster.
//!
//! A file or a Redis gives [elements](StreamElement). They become records, which are sorted and stored like the entries
//! of any other collection. Servers do not look into such a value, so all checks are here.

use std::io;

use dkvs::register::Kind;
use dkvs_commands::{Element, InvalidStream, StreamElement, StreamEncoder};
use dkvs_core::membership::features::STREAMS_PROTOCOL;

use super::large::{Collector, Keep, Payload, StreamHasher};
use super::persist;
use crate::connect::Cluster;

/// Takes the elements of a stream of any size.
pub(super) struct StreamCollector {
    encoder: StreamEncoder,
    hasher: StreamHasher,
    records: Collector,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum CollectError {
    #[error(transparent)]
    Invalid(#[from] InvalidStream),
    #[error(transparent)]
    Spool(#[from] io::Error),
}

impl StreamCollector {
    pub(super) fn new(keep: Keep) -> Self {
        Self {
            encoder: StreamEncoder::default(),
            hasher: StreamHasher::new(),
            records: Collector::new(Kind::STREAM, keep),
        }
    }

    /// The bytes that the elements so far would have as one value.
    pub(super) fn flat_len(&self) -> usize {
        self.records.flat_len()
    }

    pub(super) fn push(&mut self, element: &StreamElement) -> Result<(), CollectError> {
        for record in self.encoder.encode(element)? {
            self.records.push(Element { name: &record, ..Element::default() })?;
        }
        self.hasher.add(element);
        Ok(())
    }

    pub(super) fn finish(self) -> Result<Payload, CollectError> {
        self.encoder.finish()?;
        let mut value = self.records.finish()?.expect("a whole stream has the record of its counters");
        if let Payload::Large(large) = &mut value {
            // That of the records would depend on their sections.
            large.fingerprint = self.hasher.finish();
        }
        Ok(value)
    }
}

/// Whether the cluster can have streams. Its view must be fresh.
pub(super) fn are_supported(cluster: &Cluster) -> bool {
    cluster.client.ring().features().speaks(STREAMS_PROTOCOL)
}

/// Fails if the cluster cannot have streams. An older server would store one, but could not read it.
pub(super) async fn check_support(cluster: &Cluster) -> Result<(), dkvs::Error> {
    if !are_supported(cluster) {
        // The read of any register waits for a new cluster, and brings the view up to date.
        let register = cluster.client.register(1, dkvs::Bytes::new());
        persist(cluster.timeout(), || register.open()).await?;
    }
    if are_supported(cluster) {
        return Ok(());
    }
    Err(dkvs::Error::Usage(format!(
        "streams need protocol {STREAMS_PROTOCOL}: upgrade all servers, and let any membership change end"
    )))
}
