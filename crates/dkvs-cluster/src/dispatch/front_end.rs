//! Hands requests to the Redis front end of this process, which has a thread of its own. Most come from the front ends
//! of other servers, for example to deliver the messages of `PUBLISH`.

use dkvs_net::Lease;
use dkvs_proto::message::Refusal;
use dkvs_proto::message::client::{ClientAnswer, Failure};
use dkvs_proto::message::front_end::{FrontEndAnswer, FrontEndAsk};

use super::Dispatcher;
use crate::requests::client_reply::ClientReply;

const NOT_DONE: ClientAnswer = ClientAnswer::Failed(Failure::Refused(Refusal::Overloaded));

impl Dispatcher {
    pub(super) fn front_end(&self, ask: FrontEndAsk, lease: &Lease, reply: ClientReply) {
        let Some(front_end) = &self.status.config.front_end else {
            return reply.send(ClientAnswer::FrontEnd(FrontEndAnswer::Absent));
        };
        // Refuse a publish or a relay that is late or may be a duplicate. If its lease has ended, it could arrive after
        // a later one of the same sender. And none may take effect twice.
        if !ask.is_idempotent() && (!lease.holds() || reply.may_be_repeated()) {
            return reply.send(NOT_DONE);
        }
        let answer = front_end(ask);
        self.spawn(async move { reply.send(answer.await.map_or(NOT_DONE, ClientAnswer::FrontEnd)) });
    }
}
