//! Commands that share a commit or a proposal do not share their errors.

use bytes::Bytes;
use dkvs::register::Collection;
use dkvs_commands::{Command, Reply};
use dkvs_core::causal::record::OpId;
use dkvs_core::register::state::{Condition, Stamp};
use dkvs_proto::message::Answer;
use dkvs_proto::message::client::ClientAnswer;
use dkvs_proto::message::register::{Action, Outcome};
use dkvs_storage::Keyspace;
use tokio::time::sleep;

use crate::helpers::redis_stage::Redis;
use crate::helpers::register_stage::{play, wall_ms};
use crate::helpers::stage::{A_MOMENT, layout, play_with};
use crate::registers::disks_stories::damage;

/// Scripts in a pipeline share a commit.
fn script(arguments: &str) -> String {
    format!("EVAL \"local k = KEYS[1] return redis.call({arguments})\" 1 k")
}

fn list(len: usize) -> Collection {
    Collection::List((0..len).map(|number| format!("{number:096}").into()).collect())
}

#[test]
fn a_commit_beyond_a_limit_fails_only_the_transaction_that_passes_it() {
    play_with(
        layout(1, "A"),
        |config| config.page_limits.collection_len_max = 1 << 16,
        async |stage| {
            let client = stage.register_client();
            client.register(1, "k").set_collection(&list(100)).await.unwrap();
            let mut redis = Redis::start(&client).await;
            redis.ask("SELECT 101").await;
            let short = script("'RPUSH', k, 'a'");
            let long = script("'RPUSH', k, ('a'):rep(1e5)");
            let replies = redis.ask_each(&[short.clone(), long, short]).await;
            assert_eq!([&replies[0], &replies[2]], [":101", ":102"]);
            assert!(replies[1].starts_with("-ERR collection exceeds"), "{replies:?}");
        },
    );
}

#[test]
fn transactions_that_pass_a_limit_only_together_all_succeed() {
    play(layout(1, "A"), async |_, client| {
        let mut redis = Redis::start(&client).await;
        redis.ask("SELECT 101").await;
        let replies = redis.ask_each(&vec![script("'RPUSH', k, ('a'):rep(9e5)"); 6]).await;
        assert_eq!(replies, [":1", ":2", ":3", ":4", ":5", ":6"]);
    });
}

#[test]
fn a_lost_page_fails_only_the_transaction_that_needs_it() {
    play(layout(1, "A"), async |stage, client| {
        client.register(1, "k").set_collection(&list(100)).await.unwrap();
        let (leaf, _) = stage.disk('A').entries(Keyspace::Pages).remove(5);
        damage(stage, 'A', Keyspace::Pages, leaf).await;
        let mut redis = Redis::start(&client).await;
        redis.ask("SELECT 101").await;
        let replies = redis.ask_each(&["'LLEN', k", "'LPOS', k, 'a'", "'DEL', k"].map(script)).await;
        assert_eq!([&replies[0], &replies[2]], [":100", ":1"]);
        assert!(replies[1].starts_with('-'), "{replies:?}");
    });
}

#[test]
fn a_full_disk_refuses_only_the_transaction_that_adds() {
    play(layout(1, "A"), async |stage, client| {
        client.register(1, "k").set_collection(&list(10)).await.unwrap();
        let mut redis = Redis::start(&client).await;
        redis.ask("SELECT 101").await;
        stage.disk('A').set_free_bytes(200 << 20);
        sleep(20 * A_MOMENT).await;
        let commands = ["'LTRIM', k, 1, -1", "'RPUSH', k, ('a'):rep(999)", "'LLEN', k"];
        let replies = redis.ask_each(&commands.map(script)).await;
        assert_eq!([&replies[0], &replies[2]], ["+OK", ":9"]);
        assert!(replies[1].starts_with("-OOM"), "{replies:?}");
    });
}

#[test]
fn a_change_that_fits_a_proposal_only_alone_waits_for_the_next_one() {
    play(layout(1, "A"), async |stage, client| {
        let long = |len: usize| Bytes::from(vec![b'x'; len]);
        let register = client.register(1, "k");
        let elements = [long(980), "a".into()].into_iter().cycle().take(30_000).collect();
        register.set_collection(&Collection::List(elements)).await.unwrap();
        let change = |command: &Command, sequence| {
            let op = OpId { client: 1, sequence };
            let stamp = Stamp { op, acknowledged: 0, sent_ms: wall_ms(), is_repeated: true };
            Action::Change { command: command.encode(), condition: Condition::Always, stamp }
        };
        let push = Command::parse(b"rpush", &[long(990_000)]).unwrap();
        let remove = change(&Command::parse(b"lrem", &["0".into(), "a".into()]).unwrap(), 3);
        let pushes = (1..3).map(|sequence| change(&push, sequence));
        let last_outcome = async |actions| {
            let answer = stage.propose('A', &"k".into(), actions).await;
            let Answer::Client(ClientAnswer::Proposed(mut outcomes)) = answer else { panic!("{answer:?}") };
            outcomes.pop().unwrap()
        };
        assert_eq!(last_outcome(pushes.chain([remove.clone()]).collect()).await, Outcome::Late);
        let Outcome::Done { reply, .. } = last_outcome(vec![remove]).await else { panic!("it is not done") };
        assert_eq!(Reply::decode(&reply), Some(Reply::Integer(15_000)));
    });
}
