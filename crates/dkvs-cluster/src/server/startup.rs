//! The checks and setup of a server's start, in the order in which [`super::life_cycle`] calls them.

use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use dkvs_core::causal::record::Record;
use dkvs_core::membership::view::{Layout, View};
use dkvs_core::ring::Ring;
use dkvs_core::tombstone_gc::message_life;
use dkvs_net::{Endpoint, Lease};
use dkvs_proto::message::Refusal;
use dkvs_replica::membership::Seat;
use dkvs_replica::{Replica, ReplicaConfig, ReplicaError, Target, Totals, WriteOptions};
use dkvs_storage::Start;
use futures::future::try_join_all;

use super::parts::{CALL_MIN, ServerParts};
use crate::config::ServerConfig;
use crate::dispatch::Dispatcher;
use crate::shared::exclusion::Exclusion;
use crate::shared::peers::{Peers, Timeline};

/// How many initial keys from the command line share a commit.
const INITIAL_KEYS_AT_ONCE: usize = 128;

/// The view for a disk that has no stored view. It is derived from the list of servers.
pub(super) fn first_view(config: &ServerConfig) -> View {
    let listed = config.ring.servers();
    let view = View::first(Layout { copies: first_copies(config), servers: listed.clone() });
    // A *lone* server, a cluster of one, needs no vote to use the features that it wants. It keeps the view number
    // (epoch) 0, so that it is free to join a cluster.
    let features = if listed.len() == 1 { view.features().granted(config.wish()) } else { view.features() };
    View { protocol: features.0, ..view }
}

/// The configured N, capped at what the listed servers allow.
fn first_copies(config: &ServerConfig) -> usize {
    config.quorum.n().min(Layout::new(config.ring.servers().clone()).copies_max())
}

pub(super) fn replica_config(
    config: &ServerConfig,
    view: &View,
    initial: &[(Bytes, Bytes)],
) -> Result<ReplicaConfig, ReplicaError> {
    let listed = config.ring.servers();
    let members = view.servers().map_err(Refusal::invalid)?;
    let others = listed.iter().chain(&members).filter(|entry| entry.name != listed[config.me].name);
    Ok(ReplicaConfig {
        change_log_len_max: config.change_log_len_max,
        durability: config.durability,
        table_bytes_max: config.table_bytes_max,
        change_bytes_max: config.change_bytes_max,
        data_dir: config.data_dir.clone(),
        disk_free_bytes_min: config.disk_free_bytes_min,
        hint_bytes_max: config.hint_bytes_max,
        others: others.map(|entry| Target::of(&entry.name)).collect(),
        siblings: config.siblings,
        keys: config.endpoint.keys.clone(),
        message_life: message_life(config.timeout_max),
        given: initial.iter().map(|(key, _)| key.clone()).collect(),
        is_original: config.is_original,
    })
}

/// Refuses to found a cluster with registers that a lone server has decided. A server that stays alone withholds its
/// vote for a moment, because it may be a member that has forgotten its cluster.
pub(super) fn check_registers(replica: &Replica, view: &View) -> Result<(), Refusal> {
    if view.lacks_disks() && replica.register_totals() != Totals::default() {
        return Err(Refusal::invalid(
            "this server was alone, and has registers that the other servers of this list would outvote. Start it \
             alone again, and add them with `dkvs-client cluster add`",
        ));
    }
    if view.is_alone() {
        replica.check_disk_anew(false);
    }
    Ok(())
}

/// Stores the keys and values of the command line. They are merged, so they replace nothing that a client has written.
pub(super) async fn store_initial_keys(
    replica: &Rc<Replica>,
    initial: Vec<(Bytes, Bytes)>,
) -> Result<(), ReplicaError> {
    let store = async |(key, value): &(Bytes, Bytes)| {
        replica.load(key).await?;
        let record = Record::initial(key, value.clone());
        let merged = replica.merge(key, &record, WriteOptions::BACKGROUND, &Lease::unlimited())?;
        Ok::<_, ReplicaError>(replica.done(merged.commit).await?)
    };
    for pairs in initial.chunks(INITIAL_KEYS_AT_ONCE) {
        try_join_all(pairs.iter().map(&store)).await?;
    }
    Ok(())
}

pub(super) fn check_protocol(config: &ServerConfig, view: &View) -> Result<(), Refusal> {
    let theirs = view.features().protocol();
    let ours = config.protocol;
    if theirs > ours {
        return Err(Refusal::Invalid(format!(
            "the cluster has been upgraded: its servers speak protocol {theirs}, and this release only {ours}. \
             Install the release of the others"
        )));
    }
    Ok(())
}

/// Refuses an `evict_from` whose number has meant other keys than it will once the databases are opened.
pub(super) fn check_caches(config: &ServerConfig, view: &View) -> Result<(), Refusal> {
    let numbering = view.features().granted(config.wish()).numbering();
    let checked = config.eviction.check_open(numbering);
    checked.map_err(|closed| {
        Refusal::Invalid(format!(
            "correct evict_from: {closed}. If they were opened while this server was down, start it once without \
             these numbers"
        ))
    })
}

pub(super) fn ring_of(config: &ServerConfig, view: &View) -> Ring {
    if view.epoch == 0 {
        (*config.ring).clone().with_copies(first_copies(config)).with_features(view.features())
    } else {
        Ring::of(view).expect("the servers were counted")
    }
}

/// Builds the dispatcher for the stored view. A server that is not a member of that view gets a dispatcher for its own
/// list of servers, which refuses all work with the reason.
pub(super) fn first_dispatcher(
    parts: &ServerParts,
    ring: Ring,
    endpoint: Endpoint,
    start: Start,
) -> Rc<Dispatcher> {
    let config = &parts.config;
    let view = parts.views.view();
    let is_first_view = view.epoch == 0;
    let seat = if is_first_view { Seat::Member(config.me) } else { parts.views.seat(&view, &ring) };
    let is_member = matches!(seat, Seat::Member(_));
    let addresses = if is_member && !is_first_view {
        config.addresses.follow(config.ring.servers(), ring.servers())
    } else {
        config.addresses.clone()
    };
    let ring_id = ring.id();
    let (ring, me) = match seat {
        Seat::Member(me) => (Arc::new(ring), me),
        Seat::OtherDisk | Seat::Outside => (config.ring.clone(), config.me),
    };
    let lease_max = config.timeout_max.max(CALL_MIN);
    let timeline = Timeline::new(parts.replica.clone(), parts.views.clone());
    let peers = Peers::new(ring, me, endpoint, addresses, config.ping_interval, lease_max, timeline);
    if start == Start::New {
        // Rollback detection compares a disk's count of tombstone GC cycles with what peers have stored. No peer has
        // one for a new disk, so there is nothing to confirm.
        peers.far.confirmed.set();
    }
    let dispatcher = parts.dispatcher(peers, None);
    if !is_member {
        dispatcher.membership.leave(seat, ring_id);
    } else if is_first_view && config.is_joining {
        // A joining server serves nobody until it has its cluster's view.
        dispatcher.owners.peers.exclusion.set(Some(Exclusion::EmptyDisk));
    }
    dispatcher
}
