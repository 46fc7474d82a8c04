//! Sends an *edit*: commands on a key that merges. The key's first owner that answers runs them atomically.

use dkvs_commands::{Command, Reply};
use dkvs_core::ring::position::Partition;
use dkvs_driver::error::{Error, QuorumKind};
use dkvs_driver::key_rules::check_key;
use dkvs_driver::quorum_keys::coordinate::{Done, Task};
use dkvs_driver::routing::snapshot::AttemptFields;
use dkvs_proto::message::client::{ClientAnswer, ClientRequest};
use dkvs_proto::message::edit::{Edit, EditDone};
use futures::future::BoxFuture;
use tokio::time::Instant;

use super::MergingKey;

/// The result of an edit.
#[derive(Clone, Debug)]
pub struct Edited {
    /// One reply for each command.
    pub replies: Vec<Reply>,
    /// How many owners had acknowledged it.
    pub acked: usize,
}

impl MergingKey {
    /// Runs Redis commands atomically. A command runs even if an earlier one has failed.
    #[doc(hidden)]
    pub fn run<'a>(&'a self, commands: &'a [Command]) -> BoxFuture<'a, Result<Edited, Error>> {
        self.send(commands, false)
    }

    pub(super) fn send<'a>(
        &'a self,
        commands: &'a [Command],
        stops_at_error: bool,
    ) -> BoxFuture<'a, Result<Edited, Error>> {
        let request = move |AttemptFields { ring, n, r, w, scoped, timeout_ms, .. }| {
            let commands = commands.iter().map(Command::encode).collect();
            ClientRequest::Edit(Edit {
                ring,
                key: self.key.clone(),
                commands,
                stops_at_error,
                n,
                r,
                w,
                scoped,
                durability: self.durability,
                timeout_ms,
            })
        };
        let read = |answer| {
            let ClientAnswer::Edited(outcome) = answer else { return None };
            outcome.map_or_else(|missed| Some(Err(missed)), |done| decoded(&done, commands.len()).map(Ok))
        };
        Box::pin(async move {
            check_key(&self.key)?;
            let mut permit =
                self.driver.window(QuorumKind::Write).enter(Instant::now(), self.timeout).await?;
            let task = self.task(permit.start);
            self.driver.once_met("the keys that merge", task.deadline).await?;
            let Done { answer, snapshot, .. } = self
                .driver
                .coordinate(task, request, read)
                .await
                .inspect_err(|error| permit.failed(error))?;
            answer.map_err(|missed| snapshot.missed(QuorumKind::Read, missed))
        })
    }

    fn task(&self, start: Instant) -> Task {
        Task {
            partition: Partition::of_key(&self.key),
            kind: QuorumKind::Write,
            chosen: self.driver.chosen(self.n, self.r, self.w),
            sloppy: Some(false),
            deadline: start + self.timeout,
            extension: self.driver.extension(start, self.timeout),
            is_short_only: false,
            // Replies are exact only while all clients use one coordinator.
            prefers_local: false,
            is_edit: true,
        }
    }
}

fn decoded(EditDone { replies, acked }: &EditDone, commands: usize) -> Option<Edited> {
    let replies: Vec<_> = replies.iter().map(|reply| Reply::decode(reply)).collect::<Option<_>>()?;
    if replies.len() != commands {
        return None;
    }
    Some(Edited { replies, acked: usize::from(*acked) })
}
