//! Sends the reply to a client, and records the request's outcome and latency in the metrics.

use std::rc::{Rc, Weak};
use std::sync::Arc;

use dkvs_metrics::{Outcome, Requests};
use dkvs_net::Responder;
use dkvs_proto::message::admin::Operation;
use dkvs_proto::message::client::{
    ClientAnswer, ClientRequest, Failure, Found, OwnCopy, Put, PutBody, Read, ReadMany,
};
use dkvs_proto::message::{Answer, Refusal};
use dkvs_replica::Replica;
use tokio::time::Instant;

/// A [`Responder`] that also records the request's outcome and latency.
pub(crate) struct ClientReply {
    reply: Responder,
    requests: Arc<Requests>,
    /// The operation to count in the metrics. `None` for a forwarded request, which the forwarding server counts, and
    /// for registers and bulk writes, which are counted per key.
    operation: Option<Operation>,
    arrived: Instant,
    /// The replica's throttle of background work (`pieces`) follows the latency of requests, so it is given this one's.
    /// The reference is empty for requests that inherently wait or scan.
    replica: Weak<Replica>,
}

impl ClientReply {
    pub(crate) fn new(
        reply: Responder,
        request: &ClientRequest,
        requests: &Arc<Requests>,
        replica: &Rc<Replica>,
    ) -> Self {
        let operation = match request {
            ClientRequest::Put(Put { forwarded: true, .. }, _)
            | ClientRequest::ReadRegisters(_)
            | ClientRequest::Barrier(_)
            | ClientRequest::Propose(_)
            | ClientRequest::WriteRun(_)
            | ClientRequest::Watch(_)
            | ClientRequest::CheckContext { .. }
            | ClientRequest::ReadPages(_)
            | ClientRequest::WritePages(..)
            | ClientRequest::OutcomesSoFar(_)
            | ClientRequest::LargestCollections
            | ClientRequest::FrontEnd(_) => None,
            ClientRequest::Put(put, _) => {
                Some(if put.body == PutBody::Tombstone { Operation::Delete } else { Operation::Put })
            }
            ClientRequest::Edit(_) => Some(Operation::Put),
            ClientRequest::Get(..) => Some(Operation::Get),
            ClientRequest::Read(Read { with_values: true, .. })
            | ClientRequest::ReadMany(ReadMany { with_values: true, .. }) => Some(Operation::Read),
            ClientRequest::Read(Read { with_values: false, .. })
            | ClientRequest::ReadMany(ReadMany { with_values: false, .. }) => Some(Operation::Check),
            ClientRequest::List(..) | ClientRequest::ReadRun(_) | ClientRequest::ReadRange(_) => {
                Some(Operation::List)
            }
        };
        let is_long = operation == Some(Operation::List) || !is_foreground(request);
        let replica = if is_long { Weak::new() } else { Rc::downgrade(replica) };
        Self { reply, requests: requests.clone(), operation, arrived: Instant::now(), replica }
    }

    pub(crate) fn into_responder(self) -> Responder {
        self.reply
    }

    pub(crate) fn reach(&self) -> dkvs_net::Reach {
        self.reply.reach()
    }

    pub(crate) fn may_be_repeated(&self) -> bool {
        self.reply.may_be_repeated()
    }

    pub(crate) fn refuse(self, refusal: Refusal) {
        self.send(ClientAnswer::Failed(Failure::Refused(refusal)));
    }

    pub(crate) fn send(self, answer: ClientAnswer) {
        let now = Instant::now();
        let took = now - self.arrived;
        if let Some(replica) = self.replica.upgrade() {
            replica.pieces.client_answered(took, now);
        }
        if let Some(operation) = self.operation {
            let count = |outcome| self.requests.answered(operation, outcome, took);
            if let ClientAnswer::Copies(copies) = &answer {
                // The client retries the missing keys, which are counted then.
                copies.iter().flatten().for_each(|copy| count(outcome_of(operation, copy)));
            } else {
                count(outcome(operation, &answer));
            }
        }
        self.reply.send_owned(Answer::Client(answer));
    }
}

fn found(values: &[Found]) -> Outcome {
    let has_value = values.iter().any(|found| found.body != PutBody::Tombstone);
    if has_value { Outcome::Ok } else { Outcome::NotFound }
}

fn outcome_of(operation: Operation, copy: &OwnCopy) -> Outcome {
    if operation == Operation::Read { found(&copy.values) } else { Outcome::Ok }
}

/// Whether background work must yield to a request. Probes from front ends and idle watches are excluded because they
/// arrive constantly. Backups and copies of large collections are excluded because they would yield to themselves.
pub(crate) fn is_foreground(request: &ClientRequest) -> bool {
    if let ClientRequest::ReadPages(read) = request {
        // A prefetch runs a client's commands, so a client waits for it. Other reads of pages count as copies.
        return !read.prefetch.is_empty();
    }
    !matches!(
        request,
        ClientRequest::FrontEnd(_)
            | ClientRequest::Watch(_)
            | ClientRequest::ReadRun(_)
            | ClientRequest::WriteRun(_)
            | ClientRequest::WritePages(..)
    )
}

fn outcome(operation: Operation, answer: &ClientAnswer) -> Outcome {
    match answer {
        ClientAnswer::Get(done) => found(&done.values),
        ClientAnswer::Copy(copy) => outcome_of(operation, copy),
        ClientAnswer::Copies(_)
        | ClientAnswer::Put(_)
        | ClientAnswer::List(_)
        | ClientAnswer::Run(_)
        | ClientAnswer::RunSum(_)
        | ClientAnswer::RunWritten(_)
        | ClientAnswer::Range(_)
        | ClientAnswer::Pages(_)
        | ClientAnswer::PagesWritten
        | ClientAnswer::Changes(_)
        | ClientAnswer::LargestCollections(_)
        | ClientAnswer::Edited(Ok(_))
        | ClientAnswer::Held(_)
        | ClientAnswer::Proposed(_)
        | ClientAnswer::Watched(_)
        | ClientAnswer::Checked(_)
        | ClientAnswer::FrontEnd(_) => Outcome::Ok,
        ClientAnswer::Edited(Err(_)) => Outcome::Unavailable,
        ClientAnswer::Failed(Failure::Refused(_)) => Outcome::Refused,
        ClientAnswer::Failed(Failure::Quorum(_)) => match operation {
            Operation::Put | Operation::Delete => Outcome::Unknown,
            Operation::Get | Operation::Read | Operation::Check | Operation::List => Outcome::Unavailable,
        },
    }
}
