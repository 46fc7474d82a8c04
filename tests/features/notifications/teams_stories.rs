//! Clients share channels only if their credentials have the same limit, or none.

use std::cell::RefCell;
use std::sync::Arc;
use std::time::Duration;

use dkvs_auth::{Keys, Role};
use dkvs_cluster::ServerConfig;
use dkvs_core::membership::features::CHANNEL_SCOPES_PROTOCOL;
use dkvs_proto::message::front_end::{FrontEndAnswer, FrontEndAsk, Published, Topic, TopicKind};
use dkvs_redis::Config;
use dkvs_testkit::network::Link;
use dkvs_tests::keys::{credential, limited, secrets};
use tokio::time::sleep;

use crate::helpers::redis_stage::{Redis, give_inbox};
use crate::helpers::stage::{Stage, layout, name, play_with};

const A_WHILE: Duration = Duration::from_secs(3);

/// Database 100 is in both limits.
const PAYROLL: &str = "16,100";
const SHOP: &str = "17,100";

thread_local! {
    static ASKED_OF_OLD_SERVER: RefCell<Vec<FrontEndAsk>> = RefCell::default();
}

/// C has the protocol before teams, and a front end that only records what it is asked.
fn with_old_server(config: &mut ServerConfig) {
    give_inbox(config);
    if config.ring.servers()[config.me].name == name('C') {
        config.protocol = CHANNEL_SCOPES_PROTOCOL - 1;
        config.front_end = Some(Arc::new(|ask| {
            ASKED_OF_OLD_SERVER.with_borrow_mut(|asked| asked.push(ask));
            Box::pin(async { Some(FrontEndAnswer::Counts(Vec::new())) })
        }));
    }
}

/// The front ends of A and B.
async fn front_ends(stage: &Stage) -> (Redis, Redis) {
    sleep(A_WHILE).await;
    let config = || Config { credentials: Keys::server(secrets(), [].into()), ..Config::default() };
    let near = Redis::with_inbox_and(stage, 'A', config()).await;
    let far = Redis::with_inbox_and(stage, 'B', config()).await;
    sleep(A_WHILE).await;
    (near, far)
}

async fn log_in(front_end: &Redis, line: &str, commands: &[&str]) -> Redis {
    let mut redis = front_end.another();
    assert_eq!(redis.ask(&format!("AUTH {line}")).await, "+OK");
    for command in commands {
        let reply = redis.ask(command).await;
        assert!(!reply.starts_with('-'), "{command}: {reply}");
    }
    redis
}

async fn check_that_teams_are_apart(stage: &Stage) {
    const LISTEN: [&str; 3] = ["SUBSCRIBE jobs", "SSUBSCRIBE jobs", "PSUBSCRIBE *"];
    let (near, far) = front_ends(stage).await;
    let reader = secrets().limited_credential(Role::Read, "report", "100,16".parse().unwrap()).unwrap();
    let mut listeners = Vec::new();
    for (team, line) in [reader.line().to_string(), limited(SHOP), credential(Role::Read)].iter().enumerate()
    {
        listeners.push((team, log_in(&near, line, &LISTEN).await));
        listeners.push((team, log_in(&far, line, &LISTEN).await));
    }
    let _narrower =
        log_in(&far, &limited("16"), &["SUBSCRIBE jobs secret", "SSUBSCRIBE secret", "PSUBSCRIBE j*"]).await;

    let publishers = [(limited(PAYROLL), 16), (limited(SHOP), 17), (credential(Role::Write), 16)];
    for (team, (line, db)) in publishers.iter().enumerate() {
        let mut publisher = log_in(&near, line, &[]).await;
        for (command, reply) in [
            ("PUBLISH jobs secret", ":4"),
            ("SPUBLISH jobs secret", ":2"),
            (&format!("SELECT {db}"), "+OK"),
            ("EVAL \"redis.call('publish', 'jobs', 'secret')\" 0", "$-1"),
            ("EVAL \"return redis.call('publish', 'jobs', 'secret')\" 0", ":4"),
            ("MULTI", "+OK"),
            ("EVAL \"redis.call('spublish', 'jobs', 'secret')\" 0", "+QUEUED"),
            ("PUBLISH jobs secret", "+QUEUED"),
            ("EXEC", "*2 $-1 :4"),
            ("PUBSUB CHANNELS", "*1 $4 jobs"),
            ("PUBSUB SHARDCHANNELS", "*1 $4 jobs"),
            ("PUBSUB NUMSUB jobs secret", "*4 $4 jobs :2 $6 secret :0"),
            ("PUBSUB SHARDNUMSUB jobs", "*2 $4 jobs :2"),
            ("PUBSUB NUMPAT", ":1"),
        ] {
            assert_eq!(publisher.ask(command).await, reply, "{command} of team {team}");
        }
        for (own, listener) in &mut listeners {
            let heard = listener.heard().await;
            assert_eq!(heard.matches("secret").count(), if *own == team { 10 } else { 0 }, "{heard}");
        }
    }
}

#[test]
fn a_team_neither_hears_nor_reaches_nor_counts_another() {
    play_with(layout(3, "ABC"), give_inbox, check_that_teams_are_apart);
}

#[test]
fn during_an_upgrade_teams_are_apart_at_the_upgraded_servers() {
    play_with(layout(3, "ABC"), with_old_server, check_that_teams_are_apart);
}

#[test]
fn an_old_server_gets_only_what_it_knows_and_no_message_that_it_would_deliver_to_a_stranger() {
    play_with(layout(3, "ABC"), with_old_server, async |stage| {
        let (near, _far) = front_ends(stage).await;
        let commands =
            ["PUBLISH jobs secret", "SPUBLISH jobs secret", "PUBSUB NUMSUB jobs", "PUBSUB CHANNELS"];
        log_in(&near, &limited(PAYROLL), &commands).await;
        log_in(&near, &credential(Role::Write), &["PUBLISH jobs public"]).await;

        let mut messages = Vec::new();
        for ask in ASKED_OF_OLD_SERVER.take() {
            if let FrontEndAsk::Publish(more) = ask {
                messages.extend(more);
            } else {
                use FrontEndAsk::{Address, Interest, LongSteps, Subscribed};
                assert!(matches!(ask, Address | Interest(_) | LongSteps | Subscribed(_)), "{ask:?}");
            }
        }
        // A gap of the greatest age concerns no subscriber.
        messages
            .retain(|message| message.topic.kind != TopicKind::Pattern || message.payload != [0xff; 8][..]);
        let topic = Topic { kind: TopicKind::Channel, name: "jobs".into() };
        assert_eq!(messages, [Published { topic, payload: "public".into() }]);
    });
}

#[test]
fn subscriptions_and_invalidations_follow_the_last_credential() {
    play_with(layout(3, "ABC"), give_inbox, async |stage| {
        let (near, far) = front_ends(stage).await;
        let mut listener = log_in(&far, &limited(PAYROLL), &["HELLO 3"]).await;
        let id = listener.ask("CLIENT ID").await;
        listener.ask("SUBSCRIBE jobs").await;
        let redirect = format!("CLIENT TRACKING ON REDIRECT {}", &id[1..]);
        let mut payroll = log_in(&far, &limited(PAYROLL), &["SELECT 16", &redirect, "GET salary"]).await;
        let mut shop = log_in(&near, &limited(SHOP), &[]).await;
        assert_eq!(shop.ask("PUBLISH jobs early").await, ":0");

        listener.ask(&format!("HELLO 3 AUTH default {}", limited(SHOP))).await;
        assert_eq!(payroll.ask("SET salary 1").await, "+OK");
        assert_eq!(payroll.ask("PUBLISH jobs secret").await, ":0");
        assert_eq!(shop.ask("PUBLISH jobs own").await, ":1");
        assert_eq!(listener.heard().await, ">3 $7 message $4 jobs $3 own");
    });
}

#[test]
fn a_lost_message_disconnects_no_subscriber_of_another_team() {
    play_with(layout(3, "ABC"), give_inbox, async |stage| {
        let (near, far) = front_ends(stage).await;
        let mut payroll = log_in(&far, &limited(PAYROLL), &["PSUBSCRIBE *"]).await;
        let mut shop = log_in(&far, &limited(SHOP), &["PSUBSCRIBE *"]).await;

        stage.link('a', "B", Link::Cut);
        log_in(&near, &limited(PAYROLL), &["PUBLISH jobs lost"]).await;
        log_in(&near, &credential(Role::Write), &["PUBLISH jobs lost", "PUBLISH __keyevent@16__:set lost"])
            .await;
        stage.link('a', "B", Link::Whole);
        sleep(A_WHILE).await;

        assert_eq!([payroll.heard().await, shop.heard().await], ["closed", ""]);
    });
}
