//! The subscribers at all servers, for a script that looks at the reply of its `PUBLISH`.
//!
//! A script cannot wait for other servers, because it would hold up its register. So an attempt that publishes on a
//! channel whose count it lacks is rolled back. The script's own front end asks for the counts outside the register's
//! queue, and runs the script again. Meanwhile the later commands of its connection wait.
//!
//! A script may publish on other channels in each attempt, as one does that takes their names from a counter. Then the
//! front end takes a *census*: it fetches all the team's subscriptions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use dkvs_proto::message::front_end::{Topic, TopicKind};
use dkvs_transaction::failure::Failure;
use parking_lot::Mutex;

use super::Invocation;
use crate::commands::relayed::KnownCounts;
use crate::peers::Peers;
use crate::pubsub::try_match;

/// No client gets this error, because the script runs again.
pub(super) const COUNTS_MISSED: Failure =
    Failure::fixed("ERR the script needs the subscribers of other servers");

/// How often one script asks for channels by name. A census follows.
const QUERIES_MAX: usize = 2;

/// No further channel joins a query that has so many bytes.
const QUERY_LEN: usize = 1 << 20;

/// What a channel costs beside its name.
const CHANNEL_LEN: usize = 32;

#[derive(Default)]
pub(crate) struct Counts(Mutex<Learned>);

#[derive(Default)]
struct Learned {
    known: KnownCounts,
    /// The channels to ask for in the next query.
    missed: BTreeSet<Topic>,
    missed_len: usize,
    queries: usize,
}

impl Counts {
    pub(super) fn with(known: KnownCounts) -> Self {
        Self(Mutex::new(Learned { known, ..Learned::default() }))
    }

    /// The receivers of a message. `None` if the attempt has to be repeated for that.
    pub(super) fn get(&self, channel: &Topic) -> Option<usize> {
        let count = {
            let KnownCounts { by_channel, census } = &self.0.lock().known;
            by_channel.get(channel).copied().or_else(|| Some(receivers(census.as_ref()?, channel)))
        };
        if count.is_none() {
            self.note_miss(channel);
        }
        count
    }

    pub(super) fn note_miss(&self, channel: &Topic) {
        let mut learned = self.0.lock();
        if learned.missed_len < QUERY_LEN && learned.missed.insert(channel.clone()) {
            learned.missed_len += CHANNEL_LEN + channel.name.len();
        }
    }

    pub(super) fn known(&self) -> KnownCounts {
        self.0.lock().known.clone()
    }

    pub(super) fn missed(&self) -> Vec<Topic> {
        self.0.lock().missed.iter().cloned().collect()
    }
}

fn receivers(census: &BTreeMap<Topic, usize>, channel: &Topic) -> usize {
    let named = census.get(channel).copied().unwrap_or(0);
    if channel.kind != TopicKind::Channel {
        return named;
    }
    let first = Topic { kind: TopicKind::Pattern, name: Bytes::new() };
    let patterns = census.range(first..).take_while(|(topic, _)| topic.kind == TopicKind::Pattern);
    let matching = patterns.filter(|(pattern, _)| try_match(&pattern.name, &channel.name) == Some(true));
    named + matching.map(|(_, count)| count).sum::<usize>()
}

/// Asks for the counts that these scripts have missed, if that is the `failure` of their step. Returns whether the step
/// must run again.
pub(crate) async fn learn_missed(peers: &Arc<Peers>, scripts: &[Arc<Invocation>], failure: &Failure) -> bool {
    if *failure != COUNTS_MISSED {
        return false;
    }
    let mut has_learned = false;
    for script in scripts {
        let Some(Counts(learned)) = &script.counts else { continue };
        let channels = Vec::from_iter(std::mem::take(&mut learned.lock().missed));
        if channels.is_empty() {
            continue;
        }
        has_learned = true;
        if learned.lock().queries == QUERIES_MAX {
            let census = peers.take_census(script.team()).await;
            learned.lock().known.census = Some(census);
            continue;
        }
        let counts = peers.count_receivers(script.team(), &channels).await;
        let mut learned = learned.lock();
        learned.known.by_channel.extend(channels.into_iter().zip(counts));
        learned.missed_len = 0;
        learned.queries += 1;
    }
    has_learned
}
