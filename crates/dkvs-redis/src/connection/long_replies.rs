//! Sends a long reply while it encodes it.
//!
//! Streaming avoids a second copy of the reply in memory, and lets other connections run between its parts.

use std::io;

use dkvs_resp::{Reply, Version};
use dkvs_transaction::reply_budget::COPY_LEN_MAX;

use super::Connection;
use super::activity::Stopwatch;
use super::io::WRITE_LEN;
use super::pacing::pace_elements;

/// The estimated memory of an element, beside its bytes.
const ELEMENT_LEN: usize = size_of::<Reply>();

impl Connection {
    /// Appends a reply to the output. Most of a long one is sent when this returns.
    pub(super) async fn append(&mut self, reply: Reply, version: Version) -> io::Result<()> {
        if !is_long(&reply) {
            self.output.push(&reply, version);
            return Ok(());
        }
        let _charge = self.session.front_end().budget.charge(reply.payload_len());
        // Boxed, to keep the future of other replies small.
        Box::pin(self.send_in_parts(reply, version)).await?;
        // The time that the client takes to read must not be charged to its next command.
        self.stopwatch = Stopwatch::start();
        Ok(())
    }

    async fn send_in_parts(&mut self, mut reply: Reply, version: Version) -> io::Result<()> {
        for (index, element) in self.output.begin(&mut reply, version).enumerate() {
            if is_long(&element) {
                Box::pin(self.send_in_parts(element, version)).await?;
            } else {
                self.output.push(&element, version);
            }
            if self.output.len() >= WRITE_LEN {
                self.write().await?;
                tokio::task::yield_now().await;
            }
            pace_elements(index).await;
        }
        Ok(())
    }
}

fn is_long(reply: &Reply) -> bool {
    copied_len(reply) > WRITE_LEN
}

/// About how many bytes the output would copy. It stops counting once the reply is long.
fn copied_len(reply: &Reply) -> usize {
    if let Reply::Array(elements) = reply {
        sum_until_long(elements.iter().map(copied_len))
    } else if let Reply::Set(elements) = reply {
        sum_until_long(elements.iter().map(Reply::payload_len))
    } else if let Reply::Map(pairs) | Reply::Pairs(pairs) | Reply::NestedMap(pairs) = reply {
        sum_until_long(pairs.iter().map(|(first, second)| first.payload_len() + second.payload_len()))
    } else if matches!(reply, Reply::Bulk(value) if value.len() > COPY_LEN_MAX) {
        // The output only references a long value.
        0
    } else {
        reply.payload_len()
    }
}

fn sum_until_long(element_lens: impl Iterator<Item = usize>) -> usize {
    let mut sum = 0;
    for len in element_lens {
        sum += ELEMENT_LEN + len;
        if sum > WRITE_LEN {
            break;
        }
    }
    sum
}
