//! Questions to all other front ends, for the commands whose reply covers the whole cluster.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use dkvs::ServerName;
use dkvs_proto::message::channels::{ChannelAsk, Team};
use dkvs_proto::message::front_end::{FrontEndAnswer, FrontEndAsk, Topic, TopicKind};
use futures::future::join_all;
use tokio::time::Instant;

use super::Peers;
use crate::requests::refresh;

impl Peers {
    /// Fetches the view if the servers have not met by the last one. Until they have, a front end knows no other, and
    /// would take its own answer for that of the cluster.
    pub(crate) async fn learn_of_meeting(&self) {
        if !self.cluster.ring().features().has_met() {
            // Boxed, so that this rare path does not enlarge the future of each script.
            Box::pin(refresh(&self.cluster, false)).await;
        }
    }

    /// The servers that are up, each with its answer if one has come.
    pub(crate) async fn ask_each(
        self: &Arc<Self>,
        ask: &FrontEndAsk,
    ) -> Vec<(ServerName, Option<FrontEndAnswer>)> {
        self.learn_of_meeting().await;
        let outboxes = self.follow_ring();
        let up = outboxes.iter().filter(|outbox| outbox.peer().is_up());
        join_all(up.map(|outbox| async {
            (outbox.server.clone(), self.cluster.driver().ask_front_end(&outbox.server, ask.clone()).await)
        }))
        .await
    }

    /// The receivers that a team's message on each channel would have here and at the other servers that are up.
    pub(crate) async fn count_receivers(self: &Arc<Self>, team: Team, channels: &[Topic]) -> Vec<usize> {
        let now = Instant::now();
        let outboxes = self.follow_ring();
        let asked = outboxes.iter().filter(|outbox| {
            outbox.peer().is_up()
                && channels.iter().any(|channel| outbox.interest.lock().may_want(channel, now))
        });
        let ask = self.in_protocol(ChannelAsk::Receivers(team, channels.to_vec()));
        let answers =
            join_all(asked.map(|outbox| self.cluster.driver().ask_front_end(&outbox.server, ask.clone())));
        let mut sums =
            Vec::from_iter(channels.iter().map(|channel| self.subscriptions.deliveries(team, channel)));
        for answer in answers.await {
            if let Some(FrontEndAnswer::Counts(counts)) = answer {
                sums.iter_mut().zip(counts).for_each(|(sum, count)| *sum += count as usize);
            }
        }
        sums
    }

    /// A team's subscribers of each channel and pattern, here and at the other servers that are up.
    pub(crate) async fn take_census(self: &Arc<Self>, team: Team) -> BTreeMap<Topic, usize> {
        let mut census = BTreeMap::new();
        for kind in [TopicKind::Channel, TopicKind::Pattern, TopicKind::Shard] {
            let all = Topic { kind, name: Bytes::from_static(b"*") };
            for topic in self.subscriptions.topics(team, &all) {
                census.insert(topic.clone(), self.subscriptions.subscribers(team, &topic));
            }
            for (server, answer) in self.ask_each(&self.in_protocol(ChannelAsk::Topics(team, all))).await {
                let topics = match answer {
                    Some(FrontEndAnswer::Topics(topics)) if !topics.is_empty() => topics,
                    Some(_) | None => continue,
                };
                let ask = self.in_protocol(ChannelAsk::Subscribers(team, topics.clone()));
                let answer = self.cluster.driver().ask_front_end(&server, ask).await;
                let Some(FrontEndAnswer::Counts(counts)) = answer else { continue };
                for (topic, count) in topics.into_iter().zip(counts) {
                    *census.entry(topic).or_default() += count as usize;
                }
            }
        }
        census
    }
}
