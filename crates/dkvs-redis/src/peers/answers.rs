//! Answers the pub/sub requests of other front ends.

use std::sync::Arc;

use dkvs_proto::message::channels::ChannelAsk;
use dkvs_proto::message::front_end::FrontEndAnswer;
use futures::FutureExt;
use futures::future::{BoxFuture, Either};

use super::{Peers, carrier, number};
use crate::pubsub;

pub(crate) fn answer_channels(
    peers: &Arc<Peers>,
    ask: ChannelAsk,
) -> Either<FrontEndAnswer, BoxFuture<'static, FrontEndAnswer>> {
    let subscriptions = &peers.subscriptions;
    Either::Left(match ask {
        ChannelAsk::Deliver(posts) => counts(posts.into_iter().map(|post| subscriptions.deliver(post))),
        ChannelAsk::Spread(posts) => {
            return Either::Right(carrier::spread(peers, posts).map(FrontEndAnswer::Counts).boxed());
        }
        ChannelAsk::Subscribers(team, topics) => {
            counts(topics.iter().map(|topic| subscriptions.subscribers(team, topic)))
        }
        ChannelAsk::Receivers(team, channels) => {
            counts(channels.iter().map(|channel| subscriptions.deliveries(team, channel)))
        }
        ChannelAsk::Topics(team, pattern) => {
            FrontEndAnswer::Topics(pubsub::truncate_topics(subscriptions.topics(team, &pattern)))
        }
        ChannelAsk::Standing(server) => FrontEndAnswer::Standing(peers.standing(&server)),
        ChannelAsk::Farewell(server) => {
            if let Some(outbox) = peers.outbox(&server) {
                outbox.note_farewell();
            }
            FrontEndAnswer::Counts(Vec::new())
        }
    })
}

pub(crate) fn answer_interest(peers: &Arc<Peers>, server: &str) -> FrontEndAnswer {
    peers.tell_interest(server).map_or(FrontEndAnswer::Counts(Vec::new()), FrontEndAnswer::Topics)
}

pub(crate) fn answer_subscribed(peers: &Arc<Peers>, server: &str) -> FrontEndAnswer {
    let filtered_ms_ago = peers.outbox(server).and_then(|outbox| outbox.stop_filtering());
    FrontEndAnswer::Counts(Vec::from_iter(filtered_ms_ago))
}

fn counts(counts: impl Iterator<Item = usize>) -> FrontEndAnswer {
    FrontEndAnswer::Counts(counts.map(number).collect())
}
