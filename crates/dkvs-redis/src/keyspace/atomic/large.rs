//! Work on large collections that is too much for one request: long replies, and copies.

use dkvs::register::{Changed, Value};
use dkvs_commands::transaction::AttemptPages;
use dkvs_commands::{Command, Reply};
use dkvs_transaction::failure::Failure;
use dkvs_transaction::keyspace::RegisterName;
use dkvs_transaction::reply_budget;
use dkvs_transaction::reply_budget::Charged;

use super::Registers;

/// Limit on concurrent long reads.
pub(super) const LONG_READS_MAX: usize = 2;

impl Registers {
    /// Builds a reply that is too long for a server, from the pages of one version. It blocks no writes.
    pub(super) async fn read_long(
        &self,
        name: &RegisterName,
        command: &Command,
    ) -> Result<Changed<Reply>, Failure> {
        let _permit = self.long_reads.acquire().await;
        reply_budget::admit(&self.backpressure.replies).await?;
        let mut opened = self.cluster.register_named(&name, None).open().await?;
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
        let reply = opened.reader.run(run).await??;
        Ok(opened.with_result(reply))
    }

    /// Reads a value so that a command can store it under the name `to`. The pages of a large collection are copied
    /// to the owners of that name.
    pub(crate) async fn fetch_for(
        &self,
        from: &RegisterName,
        to: &RegisterName,
    ) -> Result<Charged<Option<Value>>, Failure> {
        reply_budget::admit(&self.backpressure.replies).await?;
        let mut opened = from.register(&self.cluster, None).open().await?;
        to.register(&self.cluster, None).copy_pages(&mut opened).await?;
        let value = opened.slot.value;
        let charge = reply_budget::charge(
            &self.backpressure.replies,
            value.as_ref().map_or(0, |value| value.bytes.len()),
        );
        Ok((value, charge))
    }
}
