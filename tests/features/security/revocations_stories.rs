//! A revocation holds for the whole cluster, and for no other.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dkvs_auth::{Keys, Role, Secrets};
use dkvs_cluster::ServerConfig;
use dkvs_core::ring::servers::ServerName;
use dkvs_net::{CallOptions, Endpoint, EndpointConfig};
use dkvs_proto::message::Request;
use dkvs_proto::message::admin::AdminRequest;
use dkvs_testkit::network::Link;
use dkvs_tests::keys::secrets;
use tokio::time::{Instant, sleep};

use crate::helpers::stage::{A_MOMENT, LONG, Stage, address, layout, name, play_with};

thread_local! {
    /// The keys of each server's latest start.
    static KEYS: RefCell<BTreeMap<ServerName, Keys>> = RefCell::default();
}

/// Each start has the cluster key, and settings that revoke nobody. Secret 0 admits the stage's own calls.
fn with_key(config: &mut ServerConfig) {
    config.endpoint.keys = Keys::server(Secrets::beside_open([7; 32]), BTreeSet::new());
    let name = config.ring.servers()[config.me].name.clone();
    KEYS.with_borrow_mut(|keys| keys.insert(name, config.endpoint.keys.clone()));
}

fn keys(server: char) -> Keys {
    KEYS.with_borrow(|keys| keys[&name(server)].clone())
}

/// Revokes `shop` at one server, as SIGHUP does.
async fn revoke_at(server: char) {
    keys(server).replace(Secrets::beside_open([7; 32]), ["shop".into()].into());
    sleep(A_MOMENT).await;
}

/// Those of these servers whose front ends would refuse `shop`, and only that client.
fn refusers(servers: &str) -> String {
    let allows = |server, client| keys(server).allow(&secrets().credential(Role::Write, client));
    servers.chars().filter(|&server| !allows(server, "shop") && allows(server, "blog")).collect()
}

/// Whether a native client that keeps calling gets any answer.
async fn is_answered(stage: &Stage, client: &str, at: char) -> bool {
    let keys = Keys::client(secrets().credential(Role::Admin, client));
    let config = EndpointConfig { keys, is_simulated: true, ..EndpointConfig::default() };
    let endpoint = Endpoint::start(stage.network.port(address('X')), config, client.len() as u64);
    let options = CallOptions::until(Instant::now() + Duration::from_secs(5));
    endpoint.call(address(at), &Request::Admin(AdminRequest::Status), options).await.is_ok()
}

/// Plays a story once A, B and C have met.
fn play(story: impl AsyncFnOnce(&Stage)) {
    play_with(layout(3, "ABC"), with_key, async |stage| {
        sleep(LONG).await;
        story(stage).await;
    });
}

#[test]
fn a_name_that_one_server_revokes_is_refused_by_all_at_once_and_after_their_restarts() {
    play(async |stage| {
        revoke_at('A').await;
        assert_eq!(refusers("ABCD"), "ABC");
        "ABC".chars().for_each(|server| stage.kill(server));
        stage.start('B', Some(stage.disk('B').copy().await)).await;
        assert_eq!(refusers("B"), "B");
        assert!(is_answered(stage, "operator", 'B').await, "the last survivor serves the others");
    });
}

#[test]
fn a_server_that_was_down_or_emptied_never_answers_a_client_that_was_revoked_meanwhile() {
    for is_emptied in [false, true] {
        play(async |stage| {
            stage.kill('C');
            revoke_at('A').await;
            stage.kill('A');
            let disk = stage.disk('C').copy().await;
            // The client is faster than the only server that knows.
            stage.link('C', "B", Link::Cut);
            stage.start('C', (!is_emptied).then_some(disk)).await;
            let heal = async {
                sleep(3 * A_MOMENT).await;
                stage.link('C', "B", Link::Whole);
            };
            assert!(!tokio::join!(is_answered(stage, "shop", 'C'), heal).0);
            assert!(is_answered(stage, "operator", 'C').await);
        });
    }
}

/// Whether a server refuses `shop` at the moment at which it gets the cluster's view.
async fn refuses_with_first_view(stage: &Stage, server: char) -> bool {
    while stage.server(server).standing().0.epoch == 0 {
        sleep(Duration::from_millis(1)).await;
    }
    !refusers(&server.to_string()).is_empty()
}

#[test]
fn a_new_server_has_the_names_before_it_has_the_view() {
    play(async |stage| {
        revoke_at('A').await;
        assert!(tokio::join!(refuses_with_first_view(stage, 'D'), stage.begin_change(layout(3, "ABCD"))).0);
    });
}

#[test]
fn an_emptied_server_has_the_names_before_it_has_the_view() {
    play(async |stage| {
        revoke_at('A').await;
        stage.link('C', "AB", Link::Slow(Duration::from_millis(20)));
        stage.start('C', None).await;
        assert!(refuses_with_first_view(stage, 'C').await);
    });
}

#[test]
fn a_server_that_was_cut_off_or_has_left_learns_the_names() {
    play(async |stage| {
        stage.change(layout(3, "ABCD")).await;
        stage.change(layout(3, "ABC")).await;
        stage.link('C', "ABD", Link::Cut);
        revoke_at('A').await;
        sleep(LONG).await;
        assert_eq!(refusers("ABCD"), "ABD");
        stage.link('C', "ABD", Link::Whole);
        sleep(20 * A_MOMENT).await;
        assert_eq!(refusers("C"), "C");
    });
}

#[test]
fn a_leftover_server_of_an_earlier_cluster_revokes_nothing() {
    play(async |stage| {
        revoke_at('A').await;
        let leftover = stage.disk('A').copy().await;
        "ABC".chars().for_each(|server| stage.kill(server));
        for server in 'A'..='C' {
            stage.start(server, None).await;
        }
        sleep(LONG).await;
        stage.start('A', Some(leftover)).await;
        sleep(2 * LONG).await;
        assert_eq!(refusers("ABC"), "A");
    });
}
