//! Programs that use deprecated items of the libraries compile, and get the same results.

#![expect(deprecated, reason = "these items are the subject")]

use dkvs::{ClientConfig, Context, EndpointConfig};
use dkvs_tests::{Cluster, PATIENCE, Plan, SILENCE_MAX};

/// Gives each import a scope of its own.
macro_rules! released_paths {
    ($($import:item)*) => { $(const _: () = { #[allow(unused_imports)] $import };)* };
}

// These are older than the records of `.ci/api`, or were hidden before it could check hidden names.
released_paths! {
    use dkvs_core::causal::part::Head;
    use dkvs_core::entry::{Entry, Event, Refused, Wanted};
    use dkvs_core::forgetting::{ForgetStep, ROUND_BYTES_MAX, ROUND_KEYS_MAX, Watches, message_life};
    use dkvs_core::hash_tree::{EntryHash, FAN_OUT, LEAF_LEVEL, Leaves, Node, PartitionSet};
    use dkvs_core::hlc::{Hlc, HybridClock, TooFarAhead, WallMs};
    use dkvs_core::liveness::{CallEnd, FailureDetector, Liveness, News, Reason, View};
    use dkvs_core::merging::Reading;
    use dkvs_core::placement::{
        copies_asked, copies_implied, hint_receivers, other_holders, partitions_of_others, quorums,
        shared_partitions,
    };
    use dkvs_core::position::{PARTITIONS, Partition, Position};
    use dkvs_core::read::{Read, ReadStep};
    use dkvs_core::record::{Body, OpId, Record, Sibling, Write};
    use dkvs_core::route::{End, Reply, Route};
    use dkvs_core::servers::{
        Host, NODES_MAX, NODES_PER_SERVER_MAX, NameError, SERVERS_MAX, ServerEntry, ServerIndex, ServerList,
        ServerName, ServersError, ServersFault, Zone, parse,
    };
    use dkvs_core::slots::{Needed, Slots};
    use dkvs_core::version::{Actor, Dot, Dots, VersionVector};
    use dkvs_core::view::{ChangeError, DiskId, FIRST_PROTOCOL, Layout, View};
    use dkvs_core::vote::{Ballot, TooLate, Votes, chosen, is_enough};
    use dkvs_core::write::{Write, WriteStep};
    use dkvs_net::{Gauge, Held, Patience, Reply, Validity};
    use dkvs_net::calling::{Answered, CallError, Calling, Patience};
    use dkvs_net::credential::{
        CLIENT_NAME_LEN_MAX, Changes, Credential, CredentialError, KEY_LEN, KeyFileError, Keys, LineProblem,
        Role, Secrets, client_name,
    };
    use dkvs_net::endpoint::Endpoint;
    use dkvs_net::gauges::{Gauge, Held, Level};
    use dkvs_net::metrics::{
        DURATION_BOUNDS_US, Histogram, Metric, Outcome, Requests, Source, US, Value, to_f64,
    };
    use dkvs_net::serving::{Arrived, Reply, Server, Service};
    use dkvs_net::validity::Validity;
    use dkvs_redis::protocol::{BULK_LEN_MAX, Decoder, ProtocolError, REQUEST_LEN_MAX, Reply, Version};
    use dkvs_replica::compared::{Comparisons, Pair};
    use dkvs_replica::pace::{PIECE_LEN, Pace, Pieces, rest};
    use dkvs_replica::read_tree::{run, takes};
    use dkvs_replica::shown::{own_copy, seen, values};
    use dkvs_replica::tidy::run;
    use dkvs_replica::views::{Notes, Place, Views, view_in};
}

#[test]
fn old_names_mean_what_the_new_ones_do() {
    use dkvs::types::Record;
    use dkvs_proto::message::replica::Cause;
    use dkvs_replica::{Replica, Terms};

    assert!(matches!(Terms::UPKEEP.cause, Cause::Upkeep));
    assert_eq!(Cause::Upkeep, Cause::Background);
    assert_eq!(Record::from_parts(Record::new().vv().clone(), []), Some(Record::new()));
    assert!(dkvs_net::Validity::unlimited().holds());
    let _ = (dkvs_net::Addresses::is_at, dkvs_net::Addresses::is_not_at);
    let _ = (Replica::mend, Replica::room);
    let _ = (dkvs_core::entry::Entry::mend, dkvs_net::Endpoint::<dkvs_net::Port>::ask_encoded);
    let _ = dkvs_net::credential::Changes::has_come;
}

#[test]
fn what_a_gauge_holds_counts_until_it_is_dropped() {
    use dkvs_net::Gauge;

    let gauge = Gauge::new(3);
    let two = Gauge::hold(&gauge, 2);
    assert!(Gauge::try_hold(&gauge, 2).is_none());
    drop(two);
    let three = Gauge::try_hold(&gauge, 3);
    let level = gauge.level("held");
    assert_eq!((three.is_some(), level.now, level.peak, level.full), (true, 3, 3, 1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deprecated_items_of_the_library_still_work() {
    let cluster = Cluster::start(Plan::of(3)).await;
    let endpoint = EndpointConfig { outbox_len_max: 1, ..EndpointConfig::default() };
    let config =
        ClientConfig { endpoint, timeout: PATIENCE, silence_max: SILENCE_MAX, ..ClientConfig::default() };
    let client = cluster.client_with(config).await;
    assert_eq!(client.get("key").await.unwrap().sibling_count(), 0);
    for value in ["a", "b"] {
        client.put("key", value).context(&Context::default()).await.unwrap();
    }
    let got = client.get("key").siblings().await.unwrap();
    assert_eq!((got.sibling_count(), got.siblings().len()), (2, 2));
    assert_eq!(client.status(cluster.servers()[0]).await.unwrap().peers[0].dirty_partitions, 0);
}
