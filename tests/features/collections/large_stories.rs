//! The rules for the pages of large collections (docs/internals/decisions/0038).

use std::time::Duration;

use bytes::Bytes;
use dkvs::register::{Collection, CommandError};
use dkvs::{Liveness, Register};
use dkvs_commands::transaction::paginate;
use dkvs_commands::transaction::{AttemptPages, FetchedPages, WorkingCopy};
use dkvs_commands::tree::PageLimits;
use dkvs_commands::{Command, Reply};
use dkvs_core::register::state::State;
use dkvs_core::register::{Ballot, Kind, Value};
use dkvs_metrics::Source;
use dkvs_proto::message::Refusal;
use dkvs_proto::message::pages::Delta;
use dkvs_proto::message::register::{Phase, Voted, Voting};
use dkvs_proto::page::{PageIds, reachable};
use dkvs_proto::register::Accepted;
use dkvs_storage::Keyspace;
use dkvs_testkit::network::Link;
use tokio::time::sleep;

use crate::helpers::commands::run_command;
use crate::helpers::register_stage::{play, round, wall_ms};
use crate::helpers::stage::{A_MOMENT, CLIENT, LONG, Stage, index, key_of, layout, play_with};
use crate::registers::disks_stories::damage;

/// A list with ten elements in a page.
fn list(len: usize) -> Collection {
    Collection::List((0..len).map(|number| format!("{number:096}").into()).collect())
}

fn command(line: &str) -> Command {
    let words = Vec::from_iter(line.split(' ').map(|word| Bytes::from(word.to_owned())));
    Command::parse(&words[0], &words[1..]).unwrap()
}

async fn run(register: &Register, line: &str) -> Reply {
    run_command(register.driver(), &command(line)).await.unwrap().result
}

async fn elements(register: &Register) -> Option<Collection> {
    register.get_large().await.unwrap()?.collection()
}

/// The storage keys of a server's pages, parents first.
fn pages(stage: &Stage, server: char) -> Vec<Bytes> {
    stage.disk(server).entries(Keyspace::Pages).into_iter().map(|(key, _)| key).collect()
}

/// A proposal of a new tree, with its pages or without.
fn proposal(collection: &Collection, has_pages: bool) -> Phase {
    let mut value = Value { kind: Kind::LIST, bytes: collection.encode().unwrap(), expires: None };
    let (root, mut pages) = paginate(&mut value, PageIds::new(1, 1)).unwrap();
    let version = 1_000 * wall_ms();
    let state = State { value: Some(value), version, time: version, ..State::default() };
    let state = Accepted::new(Ballot { round: round(100), step: 1 }, &state).bytes().clone();
    let delta = Delta { base: None, pages: reachable(root, &mut pages) };
    if has_pages {
        Phase::Accept { state, purpose: None, delta: Some(Box::new(delta)) }
    } else {
        Phase::Accept { state, purpose: None, delta: None }
    }
}

#[test]
fn small_collections_have_no_pages_and_the_garbage_of_large_ones_goes() {
    play(layout(3, "ABC"), async |stage, client| {
        let register = client.register(1, "k");
        register.set_collection(&list(40)).await.unwrap();
        assert!(pages(stage, 'A').is_empty() && stage.disk('A').entries(Keyspace::RegistersDue).is_empty());
        register.set_collection(&list(1_000)).await.unwrap();
        for number in 0..200 {
            run(&register, &format!("LSET {number} {:096}", number + 1)).await;
        }
        sleep(50 * A_MOMENT).await;
        assert!((100..200).contains(&pages(stage, 'A').len()), "{}", pages(stage, 'A').len());
        register.delete().await.unwrap();
        sleep(A_MOMENT).await;
        stage.restart('A').await;
        sleep(LONG).await;
        for server in "ABC".chars() {
            assert!(
                pages(stage, server).is_empty()
                    && stage.disk(server).entries(Keyspace::RegistersDue).is_empty()
            );
        }
    });
}

#[test]
fn an_owner_casts_no_vote_without_the_tree() {
    play(layout(3, "ABC"), async |stage, _| {
        let key = key_of("ABC");
        assert_eq!(stage.vote('B', &key, proposal(&list(100), false)).await, Voted::Behind);
        sleep(A_MOMENT).await;
        assert_eq!(stage.acceptors("ABC", &key), "");
        assert_eq!(stage.vote('A', &key, proposal(&list(100), true)).await, Voted::Accepted);
        assert_eq!(stage.vote('B', &key, proposal(&list(100), false)).await, Voted::Behind);
        sleep(A_MOMENT).await;
        assert_eq!((stage.acceptors("AB", &key), pages(stage, 'B')), ("AB".into(), pages(stage, 'A')));
    });
}

#[test]
#[ignore = "second tier"]
fn one_pull_is_enough_while_changes_outpace_it_and_other_owners_propose_meanwhile() {
    let slow_pulls = |config: &mut dkvs_cluster::ServerConfig| config.repair_bytes_per_s_max = 50_000;
    play_with(layout(3, "ABC"), slow_pulls, async |stage| {
        let key = key_of("ABC");
        let register = stage.register_client().register(1, &key);
        stage.kill('A');
        register.set_collection(&list(2_000)).await.unwrap();
        // Otherwise A gets the tree with a repeated proposal.
        sleep(LONG).await;
        stage.restart('A').await;
        let mut was_filling = false;
        // These write 100 kB a second, and the tree takes four seconds.
        for number in 0..400 {
            assert_eq!(
                run(&register, &format!("LSET {} {number:095}", number * 37 % 2_000)).await,
                Reply::Ok
            );
            sleep(Duration::from_millis(20)).await;
            was_filling |= stage.health('A') == "filling";
        }
        assert!(was_filling && stage.held('A', &key) == stage.held('B', &key));
    });
}

#[test]
fn a_server_that_returns_is_not_ready_before_it_holds_a_large_collection_that_nobody_touches() {
    play(layout(3, "ABC"), async |stage, client| {
        let key = key_of("ABC");
        let server = index(&stage.ring('A').await, 'C');
        stage.kill('C');
        client.register(1, &key).set_collection(&list(12_000)).await.unwrap();
        sleep(LONG).await;
        stage.restart('C').await;
        let votes = async || {
            client.register_status(server).await.ok().flatten().is_some_and(|it| it.voting == Voting::Yes)
        };
        while !(votes().await && client.status(server).await.is_ok() && stage.health('C') == "ok") {
            sleep(Duration::from_millis(5)).await;
        }
        assert!(stage.held('C', &key) == stage.held('A', &key));
    });
}

#[test]
fn a_server_that_was_cut_off_is_unsure_or_filling_until_it_holds_what_it_has_missed() {
    play(layout(3, "ABC"), async |stage, client| {
        let key = key_of("ABC");
        let server = index(&stage.ring('A').await, 'C');
        stage.link('C', "AB", Link::Cut);
        stage.link('C', &CLIENT.to_string(), Link::Cut);
        client.register(1, &key).set_collection(&list(12_000)).await.unwrap();
        sleep(LONG).await;
        stage.link('C', &format!("AB{CLIENT}"), Link::Whole);
        let is_ready = async || {
            let status = client.status(server).await;
            let sees_peers =
                status.is_ok_and(|it| it.peers.iter().all(|peer| peer.liveness != Liveness::Down));
            sees_peers && !stage.server('C').metrics().is_unsure() && stage.health('C') == "ok"
        };
        while !is_ready().await {
            sleep(Duration::from_millis(5)).await;
        }
        assert!(stage.held('C', &key) == stage.held('A', &key));
    });
}

#[test]
fn an_owner_that_only_catches_up_is_not_said_to_have_a_bad_disk() {
    let slow_pulls = |config: &mut dkvs_cluster::ServerConfig| config.repair_bytes_per_s_max = 10_000;
    play_with(layout(3, "ABC"), slow_pulls, async |stage| {
        let register = stage.register_client().register(1, key_of("ABC"));
        stage.kill('A');
        register.set_collection(&list(4_000)).await.unwrap();
        // Otherwise A gets the tree with a repeated proposal.
        sleep(LONG).await;
        stage.restart('A').await;
        sleep(Duration::from_secs(2)).await;
        run(&register, "LSET 0 first").await;
        // A new client asks A first. Its command ends before A has noticed that the others are gone.
        let client = stage.register_client();
        client.register(2, key_of("BCA")).set("v").await.unwrap();
        stage.kill('B');
        stage.kill('C');
        let hurried = client.register(1, key_of("ABC")).timeout(Duration::from_millis(300));
        let error = hurried.driver().run(&command("LSET 0 second")).await.unwrap_err().to_string();
        assert!(error.contains("catching up") && !error.contains("disk"), "{error}");
    });
}

#[test]
fn an_owner_whose_disk_lags_skips_proposals_and_pulls_their_result() {
    play(layout(3, "ABC"), async |stage, client| {
        let key = key_of("ABC");
        let register = client.register(1, &key);
        register.set_collection(&list(100)).await.unwrap();
        stage.disk('C').hold_commits(true);
        for number in 0..30 {
            run(&register, &format!("LSET 0 {number}{}", "x".repeat(200_000))).await;
        }
        assert_eq!(
            stage.vote('C', &key, proposal(&list(100), true)).await,
            Voted::Refused(Refusal::Overloaded)
        );
        stage.disk('C').hold_commits(false);
        sleep(A_MOMENT).await;
        run(&register, "LSET 0 last").await;
        sleep(LONG).await;
        assert_eq!(stage.held('C', &key), stage.held('A', &key));
    });
}

#[test]
fn a_new_owner_pulls_the_tree_and_a_former_one_sweeps_it() {
    play(layout(1, "A"), async |stage, client| {
        let register = client.register(1, key_of("BA"));
        register.set_collection(&list(12_000)).await.unwrap();
        stage.change(layout(1, "AB")).await;
        assert!(pages(stage, 'A').is_empty());
        assert!(elements(&register).await == Some(list(12_000)));
    });
}

#[test]
fn corrupt_pages_are_repaired_from_owners_that_lack_others() {
    play(layout(3, "ABC"), async |stage, client| {
        let register = client.register(1, key_of("ABC"));
        register.set_collection(&list(1_000)).await.unwrap();
        sleep(A_MOMENT).await;
        let intact = stage.disk('A').entries(Keyspace::Pages);
        for (server, page) in [('A', 1), ('B', 50), ('C', 0)] {
            damage(stage, server, Keyspace::Pages, pages(stage, server).remove(page)).await;
        }
        assert!(elements(&register).await == Some(list(1_000)));
        sleep(LONG).await;
        assert!("ABC".chars().all(|server| stage.disk(server).entries(Keyspace::Pages) == intact));
    });
}

#[test]
fn an_undecided_tree_that_nobody_can_read_does_not_stop_its_key() {
    play(layout(3, "ABC"), async |stage, client| {
        let key = key_of("ABC");
        let register = client.register(1, &key);
        register.set_collection(&list(1)).await.unwrap();
        stage.link('B', "AC", Link::Cut);
        stage.vote('B', &key, proposal(&list(100), true)).await;
        damage(stage, 'B', Keyspace::Pages, pages(stage, 'B').remove(3)).await;
        stage.link('B', "AC", Link::Whole);
        stage.link('A', "C", Link::Slow(A_MOMENT / 10));
        sleep(LONG).await;
        assert_eq!(run(&register, "RPUSH x").await, Reply::Integer(2));
        sleep(LONG).await;
        assert!(pages(stage, 'B').is_empty());
    });
}

#[test]
fn a_slow_reader_keeps_its_version_of_a_deleted_collection() {
    play(layout(3, "ABC"), async |_, client| {
        let register = client.register(1, "k");
        register.set_collection(&list(5_000)).await.unwrap();
        let mut opened = register.driver().open().await.unwrap();
        register.delete().await.unwrap();
        sleep(5 * A_MOMENT).await;
        for index in [0, 2_500, 4_999] {
            let read = command(&format!("LINDEX {index}"));
            let slot = opened.slot.clone();
            let attempt = |pages| {
                let fetched = FetchedPages { pages, ..FetchedPages::default() };
                let pages = AttemptPages::new(fetched, None, PageIds::default(), PageLimits::default());
                let mut copy = WorkingCopy::of_register(slot.clone(), &pages);
                let reply = copy.run(&Bytes::new(), &read);
                copy.discard().map(|()| reply)
            };
            let miss = attempt(opened.reader.pages()).unwrap_err();
            opened.reader.fetch(miss).await.unwrap();
            assert_eq!(
                attempt(opened.reader.pages()).unwrap(),
                Reply::Bulk(format!("{index:096}").into()),
                "one request brings the whole path"
            );
            sleep(60 * A_MOMENT).await;
        }
    });
}

#[test]
fn health_names_a_collection_before_it_is_full() {
    play_with(
        layout(1, "A"),
        |config| config.page_limits.collection_len_max = 1 << 16,
        async |stage| {
            let register = stage.register_client().register(1, "my\"jobs");
            register.set_collection(&list(500)).await.unwrap();
            sleep(20 * A_MOMENT).await;
            let health = stage.server('A').metrics().health().unwrap();
            assert!(health.reason.starts_with("the key 101/my%22jobs has") && health.state.is_ready());
            let too_much = format!("RPUSH {:020000}", 0);
            assert_eq!(run(&register, &too_much).await, Reply::Error(CommandError::CollectionFull));
            run(&register, "LPOP 100").await;
            sleep(20 * A_MOMENT).await;
            assert_eq!(stage.health('A'), "ok");
        },
    );
}
