//! Clusters in which most servers are not neighbors.

use std::time::Duration;

use anyhow::Result;
use dkvs::register::Voting;
use dkvs_core::membership::neighbors::are_neighbors;
use dkvs_core::ring::ServerIndex;
use dkvs_sim::fleet::{Fleet, name, run};
use dkvs_storage::Keyspace;
use dkvs_testkit::network::Link;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::time::{Instant, sleep};

const SERVERS: u16 = 30;
const SECOND: Duration = Duration::from_secs(1);

pub(crate) async fn ask(redis: &mut DuplexStream, command: &str) -> Result<String> {
    redis.write_all(format!("{command}\r\n").as_bytes()).await?;
    let mut reply = Vec::with_capacity(1 << 16);
    redis.read_buf(&mut reply).await?;
    Ok(String::from_utf8(reply)?.trim_end().into())
}

/// The bytes of the values in one keyspace of a server's disk.
pub(crate) fn stored_len(fleet: &Fleet, server: u16, keyspace: Keyspace) -> usize {
    fleet.disk(server).entries(keyspace).iter().map(|(_, value)| value.len()).sum()
}

fn neighbors(server: u16) -> impl Iterator<Item = u16> {
    (0..SERVERS).filter(move |&other| are_neighbors(server.into(), other.into(), SERVERS.into()))
}

#[test]
fn only_the_smaller_side_of_a_network_partition_sends_its_clients_away() -> Result<()> {
    run(SERVERS, async |fleet| {
        for link in [Link::Cut, Link::Whole] {
            fleet.divide(|server| server < 10, link);
            sleep(8 * SECOND).await;
            for server in 0..SERVERS {
                let reply = ask(&mut fleet.connect(server), "PING").await?;
                assert_eq!(reply != "+PONG", link == Link::Cut && server < 10, "server {server}: {reply}");
            }
        }
        Ok(())
    })
}

#[test]
fn a_message_goes_only_where_it_is_wanted_and_misses_no_new_subscriber() -> Result<()> {
    run(SERVERS, async |fleet| {
        let (mut publisher, mut subscribers) = (fleet.connect(0), Vec::new());
        for (server, command) in [(5, "SUBSCRIBE news"), (6, "PSUBSCRIBE n*"), (7, "SUBSCRIBE news")] {
            ask(&mut publisher, "PUBLISH other 1").await?;
            sleep(2 * SECOND).await;
            let before = fleet.network.sent().messages;
            for _ in 0..100 {
                assert_eq!(ask(&mut publisher, "PUBLISH other 1").await?, ":0");
            }
            assert!(fleet.network.sent().messages - before < 100);
            if server == 7 {
                // It forgets who has asked for its topics.
                let disk = fleet.kill(7).await;
                fleet.start(7, disk).await?;
                sleep(SECOND / 10).await;
            }
            let mut subscriber = fleet.connect(server);
            ask(&mut subscriber, command).await?;
            subscribers.push(subscriber);
            assert_eq!(ask(&mut publisher, "PUBLISH news 1").await?, format!(":{}", subscribers.len()));
        }
        Ok(())
    })
}

#[test]
fn an_older_copy_does_not_vote_while_those_who_know_its_counter_are_away() -> Result<()> {
    run(SERVERS, async |fleet| {
        let old = fleet.kill(7).await.expect("it runs");
        fleet.start(7, Some(old.copy().await)).await?;
        sleep(2 * SECOND).await;
        let voting = async |fleet: &Fleet| {
            anyhow::Ok(
                fleet.client(7).register_status(ServerIndex::new(7)).await?.map(|status| status.voting),
            )
        };
        assert_eq!(voting(fleet).await?, Some(Voting::Yes));
        let ring = fleet.client(0).ring();
        let owners = |key: &String| {
            ring.group(dkvs_core::register::partition_of(&[&[1], key.as_bytes()].concat())).owners.clone()
        };
        let key = (0..10_000)
            .map(|key| key.to_string())
            .find(|key| owners(key).contains(&ServerIndex::new(7)))
            .expect("it owns keys");
        fleet.client(0).register(1, key.clone()).set("v").await?;
        sleep(SECOND * 3 / 2).await;

        let knowing: Vec<_> = owners(&key).iter().map(|owner| owner.number()).chain(neighbors(7)).collect();
        let is_away = |server| server != 7 && knowing.contains(&server);
        fleet.divide(is_away, Link::Cut);
        fleet.kill(7).await;
        fleet.start(7, Some(old)).await?;
        sleep(5 * SECOND).await;
        assert_ne!(voting(fleet).await?, Some(Voting::Yes));
        fleet.divide(is_away, Link::Whole);
        sleep(3 * SECOND).await;
        assert_eq!(voting(fleet).await?, Some(Voting::No));
        Ok(())
    })
}

/// A Redis client of a server, in the database of the quorum keys.
pub(crate) async fn quorum_keys(fleet: &Fleet, server: u16) -> Result<DuplexStream> {
    let mut redis = fleet.connect(server);
    assert_eq!(ask(&mut redis, "SELECT 100").await?, "+OK");
    Ok(redis)
}

#[test]
fn a_command_that_waits_for_its_key_holds_up_no_other_key() -> Result<()> {
    run(3, async |fleet| {
        let stories = [
            (100, [("SET # 1", "+OK"), ("GET #", "$1\r\n1"), ("DEL #", ":1"), ("GET #", "$-1")]),
            (101, [("INCR #", ":1"), ("EXPIRE # 100", ":1"), ("INCR #", ":2"), ("GET #", "$1\r\n2")]),
        ];
        for (db, story) in stories {
            let mut redis = fleet.connect(0);
            ask(&mut redis, &format!("SELECT {db}")).await?;
            let (mut commands, mut replies) = (String::new(), String::new());
            for (key, (command, reply)) in (0..1_000).flat_map(|key| story.map(|step| (key, step))) {
                commands += &format!("{}\r\n", command.replace('#', &key.to_string()));
                replies += &format!("{reply}\r\n");
            }
            let (start, mut read) = (Instant::now(), vec![0; replies.len()]);
            redis.write_all(commands.as_bytes()).await?;
            tokio::time::timeout(60 * SECOND, redis.read_exact(&mut read)).await??;
            assert_eq!(String::from_utf8(read)?, replies);
            assert!(
                start.elapsed() < SECOND,
                "a round trip for each key takes 2 s, and this {:?}",
                start.elapsed()
            );
        }
        Ok(())
    })
}

#[test]
fn a_few_tombstones_wait_for_more_and_are_collected_in_the_end() -> Result<()> {
    const FEW_SERVERS: u16 = 13;
    // Three intervals of ten seconds.
    const CYCLE: Duration = Duration::from_secs(30);
    // The pause within a round.
    const ROUND: Duration = Duration::from_secs(70);
    run(FEW_SERVERS, async |fleet| {
        let client = fleet.client(0);
        let ring = client.ring();
        let is_led = |key: &String| ring.owners_of_key(key.as_bytes(), 1) == [ServerIndex::new(0)];
        let mut keys = (0..).map(|number| format!("key {number}")).filter(is_led);
        let mut time_to_collect = async |count| {
            for key in keys.by_ref().take(count) {
                client.delete(key).await?;
            }
            let start = Instant::now();
            while client.status(&name(0)).await?.tombstones > 0 {
                assert!(start.elapsed() < 4 * CYCLE + ROUND);
                sleep(SECOND).await;
            }
            anyhow::Ok(start.elapsed())
        };
        assert!(time_to_collect(1).await? < CYCLE + ROUND, "the first round does not wait");
        assert!(
            time_to_collect(8 * usize::from(FEW_SERVERS)).await? < CYCLE + ROUND,
            "a full round does not wait"
        );
        assert!(time_to_collect(1).await? > 2 * CYCLE + ROUND);
        Ok(())
    })
}
