//! Redis clients in two datacenters.

use anyhow::Result;
use dkvs_sim::fleet::ROUND_TRIP;
use dkvs_testkit::network::Link;
use tokio::io::AsyncReadExt;
use tokio::time::sleep;

use super::sites::{EU, FAR, SECOND, US, VALUE_LEN, is_near, load, run, timed, until_keys};
use crate::fleet::ask;
use crate::fleet::quorum_keys;

#[test]
fn both_sides_keep_their_clients_during_a_cut_and_the_later_command_wins() -> Result<()> {
    for (command, reply) in
        [("DEL session", "$-1"), ("SET session 2 EX 1", "$-1"), ("SET session 2", "$1\r\n2")]
    {
        run(async |fleet| {
            let mut sides = [quorum_keys(fleet, EU).await?, quorum_keys(fleet, US).await?];
            fleet.link_sites(Link::Cut);
            sleep(20 * SECOND).await;
            assert_eq!(ask(&mut sides[0], "SET session 1").await?, "+OK");
            sleep(SECOND).await;
            assert!(["+OK", ":0"].contains(&ask(&mut sides[1], command).await?.as_str()));
            fleet.link_sites(FAR);
            sleep(5 * SECOND).await;
            for redis in &mut sides {
                assert_eq!(ask(redis, "GET session").await?, reply, "{command}");
            }
            Ok(())
        })?;
    }
    Ok(())
}

#[test]
fn a_connection_chooses_its_scope() -> Result<()> {
    run(async |fleet| {
        let (mut eu, mut us) = (quorum_keys(fleet, EU).await?, quorum_keys(fleet, US).await?);
        assert!(is_near(timed(ask(&mut eu, "SET key 1")).await?));
        assert!(ask(&mut eu, "DKVS.QUORUM each").await?.ends_with("each\r\n$10\r\ndatacenter\r\n$2\r\neu"));
        assert!(timed(ask(&mut eu, "SET key 2")).await? >= ROUND_TRIP);
        assert_eq!(ask(&mut us, "GET key").await?, "$1\r\n2");
        assert_eq!(ask(&mut eu, "DKVS.QUORUM all").await?, "-ERR the scope must be local, each or global");
        Ok(())
    })
}

#[test]
fn a_message_crosses_once_and_only_to_subscribers() -> Result<()> {
    const MESSAGES: usize = 200;
    run(async |fleet| {
        let (mut publisher, mut subscribers) = (quorum_keys(fleet, EU).await?, Vec::new());
        for far_subscribers in [0, 3] {
            for server in US..US + far_subscribers {
                subscribers.push(quorum_keys(fleet, server).await?);
                ask(subscribers.last_mut().expect("it was added"), "SUBSCRIBE news").await?;
            }
            ask(&mut publisher, "PUBLISH other 1").await?;
            sleep(2 * SECOND).await;
            let (before, mut expected) = (fleet.network.far_bytes(), String::new());
            for number in 0..MESSAGES {
                let message = format!("{number:0VALUE_LEN$}");
                assert_eq!(
                    ask(&mut publisher, &format!("PUBLISH news {message}")).await?,
                    format!(":{far_subscribers}")
                );
                expected += &format!("*3\r\n$7\r\nmessage\r\n$4\r\nnews\r\n${VALUE_LEN}\r\n{message}\r\n");
            }
            let crossings = (fleet.network.far_bytes() - before) as f64 / (MESSAGES * VALUE_LEN) as f64;
            assert!(crossings < if subscribers.is_empty() { 0.1 } else { 1.9 }, "{crossings}");
            for subscriber in &mut subscribers {
                let mut read = vec![0; expected.len()];
                subscriber.read_exact(&mut read).await?;
                assert!(read == expected.as_bytes());
            }
        }
        Ok(())
    })
}

#[test]
fn sentinel_names_the_front_ends_of_the_own_datacenter_first() -> Result<()> {
    run(async |fleet| {
        let mut redis = quorum_keys(fleet, US).await?;
        ask(&mut redis, "SENTINEL SENTINELS mymaster").await?;
        sleep(5 * SECOND).await;
        let reply = ask(&mut redis, "SENTINEL SENTINELS mymaster").await?;
        let hosts = reply.lines().filter_map(|line| line.strip_prefix("198.18.0.")?.parse().ok());
        assert_eq!(
            Vec::from_iter(hosts.map(|host: u16| host >= US)),
            [true, true, false, false, false],
            "{reply}"
        );
        Ok(())
    })
}

#[test]
fn of_refreshes_on_both_sides_of_a_cut_the_longer_one_wins() -> Result<()> {
    for seconds in [[30, 3_000], [3_000, 30]] {
        run(async |fleet| {
            let mut sides = [quorum_keys(fleet, EU).await?, quorum_keys(fleet, US).await?];
            ask(&mut sides[0], "SET session 1 EX 100").await?;
            sleep(SECOND).await;
            fleet.link_sites(Link::Cut);
            for (redis, seconds) in sides.iter_mut().zip(seconds) {
                assert_eq!(ask(redis, &format!("EXPIRE session {seconds}")).await?, ":1");
            }
            fleet.link_sites(FAR);
            sleep(60 * SECOND).await;
            for redis in &mut sides {
                assert_eq!(ask(redis, "GET session").await?, "$1\r\n1", "{seconds:?}");
            }
            Ok(())
        })?;
    }
    Ok(())
}

#[test]
fn info_counts_a_key_once() -> Result<()> {
    run(async |fleet| {
        load(fleet.client(EU), 0..100).await?;
        until_keys(fleet, 0..6, 100).await?;
        let info = ask(&mut quorum_keys(fleet, US).await?, "INFO keyspace").await?;
        assert!(info.contains("db100:keys=100,"), "{info}");
        Ok(())
    })
}
