//! The messages of clusters with datacenters that have test vectors.

use dkvs_core::causal::record::Record;
use dkvs_core::membership::view::Layout;
use dkvs_core::quorum::scope::{Scope, Scoped};
use dkvs_core::ring::servers;
use dkvs_proto::message::admin::{AdminAnswer, AdminRequest, Change, LagReport, RingReport, ScopedDefaults};
use dkvs_proto::message::client::{ClientRequest, Get, PutBody};
use dkvs_proto::message::front_end::{FrontEndAsk, Published, Topic, TopicKind};
use dkvs_proto::message::replica::{Ask, Cause, Entry, ReplicaAnswer};
use dkvs_proto::message::view::LayoutReport;
use dkvs_proto::message::{Answer, Durability, Request};
use dkvs_proto::record;

use super::{DOT_A, Golden, put, replica_request, ring, servers, text, view};

fn layout() -> Layout {
    Layout { copies: 3, servers: servers::parse("a 1 1 us/r\ncopies us=1", "list").expect("a valid list") }
}

pub(super) fn messages() -> Vec<Golden> {
    let client = |name, request| Golden::Request(name, Request::Client(request));
    let aware = |name, request: AdminRequest| Golden::Request(name, Request::Admin(request));
    let get = Get { ring: ring(), key: text("key"), n: 0, r: 0, timeout_ms: 250, sloppy: false };
    let message =
        Published { topic: Topic { kind: TopicKind::Channel, name: "a".into() }, payload: "hi".into() };
    let entries = vec![Entry { key: text("key"), record: record::to_vec(&Record::new()).into() }];
    let report = RingReport { view: view(), r: 2, w: 2, sloppy: true };
    let change = Change { epoch: 8, goal: Some(LayoutReport::from(&layout())), lost: Vec::new() };
    vec![
        client(
            "client_request/scoped_put",
            ClientRequest::Put(
                put(PutBody::Tombstone, None, true, None),
                Scoped { scope: Scope::Each, home: Some(1) },
            ),
        ),
        client(
            "client_request/scoped_get",
            ClientRequest::Get(get, Scoped { scope: Scope::Global, home: None }),
        ),
        client("front_end_ask/spread", ClientRequest::FrontEnd(FrontEndAsk::Spread(vec![message]))),
        replica_request(
            "replica_request/relay",
            Ask::Relay { entries, durability: Durability::Fsync, cause: Cause::CatchUp, copies: 0 },
        ),
        replica_request("replica_request/quiet", Ask::Quiet),
        Golden::Answer(
            "replica_answer/relayed",
            Answer::Replica(ReplicaAnswer::Relayed { holders: servers(&[3, 5]), missed: vec![DOT_A] }),
        ),
        Golden::Answer("replica_answer/quiet", Answer::Replica(ReplicaAnswer::Quiet(1_000))),
        aware("admin_request/aware_ring", AdminRequest::Ring),
        aware("admin_request/aware_cluster", AdminRequest::Cluster),
        aware("admin_request/aware_change", AdminRequest::Change(change)),
        aware("admin_request/aware_recover", AdminRequest::Recover { epoch: 8, lost: view().lost }),
        aware("admin_request/lag", AdminRequest::Lag),
        Golden::Answer(
            "admin_answer/ring",
            Answer::Admin(AdminAnswer::Ring(
                report,
                ScopedDefaults { scope: Scope::Local, quorum: [3, 1, 2] },
            )),
        ),
        Golden::Answer(
            "admin_answer/lag",
            Answer::Admin(AdminAnswer::Lag(vec![LagReport { datacenter: "us".into(), lag_ms: 1_000 }])),
        ),
    ]
}

#[test]
fn the_copies_of_a_datacenter_travel_in_its_zones() {
    assert_eq!(Layout::try_from(&LayoutReport::from(&layout())), Ok(layout()));
}
