//! Answers the requests of other front ends. They arrive in the [inbox](crate::inbox), and run on the front end's
//! first thread.

use std::sync::Arc;

use dkvs_proto::codec;
use dkvs_proto::message::channels::{ChannelAsk, Team};
use dkvs_proto::message::front_end::{ForwardOutcome, ForwardedBatch, FrontEndAnswer, FrontEndAsk};
use dkvs_transaction::jobs::Procedure;
use futures::FutureExt;
use futures::future::{BoxFuture, Either};

use crate::address::Address;
use crate::commands::call::Call;
use crate::commands::forwarding::ForwardedProcedure;
use crate::commands::handlers::scripting::cache_script;
use crate::commands::lookup::checked;
use crate::front_end::FrontEnd;
use crate::peers::answers::{answer_channels, answer_interest, answer_subscribed};
use crate::peers::older;
use crate::scripts::Invocation;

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
        FrontEndAsk::Forward(batch) => {
            return Either::Right(
                run_forwarded(front_end.clone(), batch).map(FrontEndAnswer::Forwarded).boxed(),
            );
        }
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

/// Runs another front end's transactions.
async fn run_forwarded(front_end: Arc<FrontEnd>, batch: Box<ForwardedBatch>) -> ForwardOutcome {
    for source in &batch.scripts {
        if cache_script(&front_end, source).await.is_err() {
            return ForwardOutcome::Refused;
        }
    }
    front_end.registers.transactions.run_forwarded(&batch, |bytes| decode(&front_end, bytes)).await
}

fn decode(front_end: &FrontEnd, bytes: &[u8]) -> Option<Arc<dyn Procedure>> {
    Some(match codec::decode(bytes).ok()? {
        ForwardedProcedure::Call(words, context) => {
            words.first()?;
            Arc::new(Call::forwarded(checked(&words).ok()?, words, context))
        }
        ForwardedProcedure::Script { sha, call } => {
            Arc::new(Invocation::new(front_end, front_end.scripts.cache.get(sha.as_bytes())?, call))
        }
    })
}
