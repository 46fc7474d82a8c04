//! Replies from large collections that are too long for one request.

use dkvs_commands::transaction::AttemptPages;
use dkvs_commands::{Command, Reply};
use dkvs_core::keyspace::RegisterName;
use dkvs_transaction::failure::Failure;
use dkvs_transaction::reply_budget;

use super::Registers;

/// Limit on concurrent long reads.
pub(super) const LONG_READS_MAX: usize = 2;

impl Registers {
    /// Builds a reply that is too long for a server, from the pages of one version. It blocks no writes.
    pub(super) async fn read_long(&self, name: &RegisterName, command: &Command) -> Result<Reply, Failure> {
        let _permit = self.long_reads.acquire().await;
        reply_budget::admit(&self.transactions.backpressure.replies).await?;
        let mut opened = self.cluster.register_named(name, None).open().await?;
        let snapshot = opened.snapshot();
        let run = |pages: AttemptPages| {
            let snapshot = snapshot.clone();
            let key = name.key.clone();
            let command = command.clone();
            let ran = self.transactions.work_queue.run(move || {
                let mut copy = snapshot.working_copy(&pages);
                let reply = copy.run(&key, &command);
                copy.discard().map(|()| reply)
            });
            async { ran.await.map_or_else(|failure| Ok(Err(failure)), |ran| ran.map(Ok)) }
        };
        opened.reader.run(run).await?
    }
}
