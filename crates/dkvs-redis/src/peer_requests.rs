//! Answers the requests of other front ends. They arrive in the [inbox](crate::inbox), and run on the front end's
//! first thread.

use std::sync::Arc;

use dkvs_proto::message::channels::{ChannelAsk, Team};
use dkvs_proto::message::front_end::{ForwardOutcome, FrontEndAnswer, FrontEndAsk};
use futures::FutureExt;
use futures::future::{BoxFuture, Either};

use crate::address::Address;
use crate::front_end::FrontEnd;
use crate::peers::answers::{answer_channels, answer_interest, answer_subscribed};
use crate::peers::older;
use crate::scripts::relayed::Decoder;

/// Answers requests until the future is dropped. An empty host in `address` means the server's host.
pub(crate) async fn serve(front_end: Arc<FrontEnd>, address: Address) {
    let Some(mut requests) = front_end.config.inbox.open() else { return };
    while let Some((ask, caller)) = requests.recv().await {
        // The server may have stopped.
        match answer(&front_end, &address, ask) {
            Either::Left(answer) => drop(caller.send(answer)),
            Either::Right(answer) => drop(tokio::spawn(async { caller.send(answer.await) })),
        }
    }
}

fn answer(
    front_end: &Arc<FrontEnd>,
    address: &Address,
    ask: FrontEndAsk,
) -> Either<FrontEndAnswer, BoxFuture<'static, FrontEndAnswer>> {
    let peers = &front_end.peers;
    let long_steps = &front_end.registers.transactions.long_steps;
    Either::Left(match ask {
        FrontEndAsk::Channels(ask) => return answer_channels(peers, ask),
        FrontEndAsk::Publish(messages) => return answer_channels(peers, older::published(messages)),
        FrontEndAsk::Spread(messages) => {
            return answer_channels(peers, ChannelAsk::Spread(older::posts(messages)));
        }
        FrontEndAsk::Subscribers(topics) => {
            return answer_channels(peers, ChannelAsk::Subscribers(Team::UNLIMITED, topics));
        }
        FrontEndAsk::Topics(pattern) => {
            return answer_channels(peers, ChannelAsk::Topics(Team::UNLIMITED, pattern));
        }
        FrontEndAsk::Relay(call) => {
            let decoder = || Box::new(Decoder::new(front_end)) as _;
            let answer = front_end.registers.transactions.answer_relay(*call, &decoder);
            return Either::Right(answer.map(FrontEndAnswer::Relayed).boxed());
        }
        FrontEndAsk::Forward(_) => FrontEndAnswer::Forwarded(ForwardOutcome::Refused),
        FrontEndAsk::Scripts { last_flush, ask } => {
            FrontEndAnswer::Scripts(front_end.scripts.answer(last_flush, ask))
        }
        FrontEndAsk::Activity => FrontEndAnswer::Activity(Box::new(front_end.activity())),
        FrontEndAsk::LongSteps => FrontEndAnswer::LongSteps(long_steps.reports()),
        FrontEndAsk::KillScript(id) => FrontEndAnswer::Killed(long_steps.kill(id)),
        FrontEndAsk::HeldUp(notice) => {
            peers.held_up.learn(&notice);
            FrontEndAnswer::Counts(Vec::new())
        }
        // An unfit front end hides its address, so that the others send no clients to it.
        FrontEndAsk::Address if !front_end.config.inbox.health().is_ready() => FrontEndAnswer::Absent,
        FrontEndAsk::Address => FrontEndAnswer::Address { host: address.host.clone(), port: address.port },
        FrontEndAsk::Interest(server) => answer_interest(peers, &server),
        FrontEndAsk::Subscribed(server) => answer_subscribed(peers, &server),
    })
}
