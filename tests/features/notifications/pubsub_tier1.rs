//! Pub/sub across servers, and the answers to Sentinel clients.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use dkvs::{Health, HealthState};
use dkvs_metrics::{Metric, Source};
use dkvs_redis::Config;
use dkvs_testkit::faults::Faults;
use dkvs_tests::redis::{RawClient, RedisFrontEnd};
use dkvs_tests::{Cluster, PATIENCE, Plan, eventually};
use futures::future::join_all;

async fn front_ends(cluster: &Cluster, timeout: Duration) -> Vec<RedisFrontEnd> {
    join_all(cluster.servers().into_iter().map(|server| RedisFrontEnd::of(cluster, server, timeout))).await
}

async fn listener(front_end: &RedisFrontEnd, command: &str) -> RawClient {
    let mut client = front_end.connect().await;
    assert!(client.ask(command).await.ends_with(", 1]"));
    client
}

#[tokio::test]
async fn each_subscriber_gets_each_message_once_and_in_order_over_a_bad_network() {
    const MESSAGES: usize = 300;
    let faults = Faults { loss: 0.1, duplication: 0.2, ..Faults::default() };
    let cluster = Cluster::start(Plan { faults, ..Plan::of(3) }).await;
    let front_ends = front_ends(&cluster, PATIENCE).await;
    let listeners = join_all(front_ends.iter().map(|front_end| listener(front_end, "SUBSCRIBE news"))).await;
    let publish = async |(publisher, front_end): (usize, &RedisFrontEnd)| {
        let mut client = front_end.select(100 + u8::try_from(publisher).unwrap()).await;
        // Long messages take another way than short ones, and must not fall behind.
        let message =
            |number| format!("PUBLISH news {publisher}:{number}:{}\r\n", "x".repeat(number % 3 * 900));
        for first in (0..MESSAGES).step_by(10) {
            client.send((first..first + 10).map(message).collect::<String>()).await;
            for _ in 0..10 {
                assert_eq!(client.reply().await, "3");
            }
        }
    };
    let listen = async |mut listener: RawClient| {
        let mut next = [0; 3];
        for _ in 0..3 * MESSAGES {
            let message = listener.reply().await;
            let mut numbers = message.strip_prefix("[message, news, ").unwrap().split(':');
            let [publisher, number] = [(); 2].map(|()| numbers.next().unwrap().parse::<usize>().unwrap());
            assert_eq!(number, next[publisher]);
            next[publisher] += 1;
        }
        assert_eq!(listener.ask("PING").await, "[pong, ]");
    };
    tokio::join!(
        join_all(front_ends.iter().enumerate().map(publish)),
        join_all(listeners.into_iter().map(listen))
    );
}

#[tokio::test]
async fn counts_are_sums_and_messages_leave_after_the_write() {
    let cluster = Cluster::start(Plan::of(3)).await;
    let front_ends = front_ends(&cluster, PATIENCE).await;
    let mut near = listener(&front_ends[0], "SUBSCRIBE job").await;
    let mut far = listener(&front_ends[1], "PSUBSCRIBE j*").await;
    let _others =
        [listener(&front_ends[2], "SUBSCRIBE job").await, listener(&front_ends[2], "PSUBSCRIBE j*").await];
    let mut client = front_ends[0].select(101).await;
    let table = [
        ("PUBSUB NUMSUB job none", "[job, 2, none, 0]"),
        ("PUBSUB CHANNELS", "[job]"),
        ("PUBSUB NUMPAT", "1"),
        ("SPUBLISH job nobody", "0"),
        ("EVAL \"redis.call('publish', 'job', 'lost') while true do end\" 1 job", "ERR…"),
        ("WATCH job; SET job 0; MULTI; PUBLISH job lost; EXEC", "nil"),
    ];
    client.check(&table).await;
    let mut reader = front_ends[1].select(101).await;
    client.send("MULTI\r\nPUBLISH job 1\r\nSET job 1\r\nEXEC\r\n").await;
    assert_eq!(far.reply().await, "[pmessage, j*, job, 1]");
    assert_eq!(reader.ask("GET job").await, "1");
    client.send("EVAL \"redis.call('publish', 'job', 2) redis.call('set', KEYS[1], 2)\" 1 job\r\n").await;
    assert_eq!(far.reply().await, "[pmessage, j*, job, 2]");
    assert_eq!(reader.ask("GET job").await, "2");
    assert_eq!([near.reply().await, near.reply().await], ["[message, job, 1]", "[message, job, 2]"]);

    let mut client = front_ends[0].select(101).await;
    let script = |key| {
        format!("EVAL \"redis.call('set', KEYS[1], 1) redis.call('publish', 'job', KEYS[1])\" 1 {key}\r\n")
    };
    client.send((0..50).map(script).collect::<String>()).await;
    for key in 0..50 {
        assert_eq!(near.reply().await, format!("[message, job, {key}]"));
    }
    let _backtracking = listener(&front_ends[1], &format!("PSUBSCRIBE *{}b", "a".repeat(20_000))).await;
    assert_eq!(reader.ask(&format!("PUBLISH {}b x", "a".repeat(60_000))).await, "0");

    drop(near);
    eventually("a closed connection to unsubscribe", || async {
        (front_ends[1].connect().await.ask("PUBSUB NUMSUB job").await == "[job, 1]").then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_slow_subscriber_is_closed_and_an_idle_one_is_not() {
    let cluster = Cluster::start(Plan::of(1)).await;
    let config = Config { idle_max: Some(Duration::from_millis(1)), ..Config::default() };
    let impatient = RedisFrontEnd::open_with(&cluster, dkvs::ClientConfig::default(), config).await;
    let mut idle = loop {
        // Until it has subscribed, it may be closed like any other.
        let mut client = impatient.connect_as_user().await;
        client.send("SUBSCRIBE quiet\r\n").await;
        if !client.reply_bytes().await.is_empty() {
            break client;
        }
    };
    assert_eq!(impatient.connect_as_user().await.line().await, None);
    assert_eq!(idle.ask("PING").await, "[pong, ]");

    let front_end = RedisFrontEnd::open(&cluster).await;
    let (_slow, mut quick) =
        (listener(&front_end, "SUBSCRIBE a").await, listener(&front_end, "SUBSCRIBE a").await);
    let (mut publisher, message) = (front_end.connect().await, "x".repeat(1 << 20));
    for sent in 0.. {
        publisher
            .send(format!("*3\r\n$7\r\nPUBLISH\r\n$1\r\na\r\n${}\r\n{message}\r\n", message.len()))
            .await;
        assert!(quick.reply().await.len() > message.len());
        if publisher.reply().await == "1" {
            return assert!(sent >= 32, "closed after {sent} MiB");
        }
        assert!(sent < 200, "the slow subscriber is still connected");
    }
}

#[tokio::test]
#[ignore = "second tier"]
async fn a_sentinel_names_itself_also_as_the_last_server_and_tells_of_a_failover() {
    let mut cluster = Cluster::start(Plan::of(3)).await;
    let front_ends = front_ends(&cluster, Duration::from_secs(2)).await;
    let [own, first, second] = [0, 1, 2].map(|server| front_ends[server].address().port());
    let answers = async |command: &str, part: &str| {
        let has_part =
            || async { front_ends[0].connect().await.ask(command).await.contains(part).then_some(()) };
        eventually(&format!("{part} in the reply to {command}"), has_part).await;
    };
    for port in [first, second] {
        answers("SENTINEL SENTINELS mymaster", &format!("ip, 127.0.0.1, port, {port}, ")).await;
    }
    let table = [
        ("SENTINEL GET-MASTER-ADDR-BY-NAME mymaster", &*format!("[127.0.0.1, {own}]")),
        ("SENTINEL GET-MASTER-ADDR-BY-NAME other", "nil"),
        ("SENTINEL MASTERS", &format!("[[name, mymaster, ip, 127.0.0.1, port, {own}, …")),
        ("SENTINEL MASTER other", "ERR No such master with that name"),
        ("SENTINEL REPLICAS mymaster", "[]"),
    ];
    let mut client = front_ends[0].connect().await;
    client.check(&table).await;
    answers("SENTINEL MASTER mymaster", "num-other-sentinels, 2").await;

    let mut switches = listener(&front_ends[0], "SUBSCRIBE +switch-master").await;
    let mut survivor = listener(&front_ends[2], "SUBSCRIBE a").await;
    cluster.kill(cluster.servers()[1]);
    let switch = format!("[message, +switch-master, mymaster 127.0.0.1 {first} 127.0.0.1 {own}]");
    assert_eq!(switches.reply().await, switch);
    assert_eq!([client.ask("PUBLISH a b").await, survivor.reply().await], ["1", "[message, a, b]"]);

    cluster.kill(cluster.servers()[2]);
    let switch = format!("[message, +switch-master, mymaster 127.0.0.1 {second} 127.0.0.1 {own}]");
    assert_eq!(switches.reply().await, switch, "closed ports show that no other server is better");
    client.check(&table).await;
}

/// A server whose health the test decides.
#[derive(Debug, Default)]
struct Patient(Mutex<HealthState>);

impl Source for Patient {
    fn metrics(&self) -> Vec<Metric> {
        Vec::new()
    }

    fn health(&self) -> Option<Health> {
        Some(Health::new(*self.0.lock().unwrap(), ""))
    }
}

#[tokio::test]
async fn an_unfit_server_sends_its_clients_away_until_no_other_is_better() {
    let cluster = Cluster::start(Plan::of(2)).await;
    let front_ends = front_ends(&cluster, PATIENCE).await;
    let servers = [0, 1].map(|server| {
        let patient = Arc::<Patient>::default();
        front_ends[server].inbox().watch(vec![patient.clone()]);
        patient
    });
    let ask = async |server: usize, command: &str| {
        let mut client = front_ends[server].connect_as_user().await;
        client.send(format!("{command}\r\n")).await;
        String::from_utf8(client.reply_bytes().await).unwrap()
    };
    let knows_the_first = async || ask(1, "SENTINEL SENTINELS mymaster").await.contains("port").then_some(());
    eventually("the front ends to meet", knows_the_first).await;
    let mut switches = listener(&front_ends[1], "SUBSCRIBE +switch-master").await;
    let mut subscriber = listener(&front_ends[0], "SUBSCRIBE news").await;

    *servers[0].0.lock().unwrap() = HealthState::DiskHangs;
    assert_eq!(subscriber.line().await, None, "its connection is closed");
    assert_eq!(ask(0, "PING").await, "-MASTERDOWN this server has a disk that hangs: use another one\r\n");
    for question in
        ["SENTINEL GET-MASTER-ADDR-BY-NAME mymaster", "SENTINEL MASTER mymaster", "SENTINEL MASTERS", "ROLE"]
    {
        assert_eq!(ask(0, question).await, "", "{question}");
    }
    assert_eq!(
        front_ends[0].connect().await.ask("SET color green").await,
        "OK",
        "a client that comes back is served"
    );
    assert!(switches.reply().await.ends_with(&format!("{}]", front_ends[1].address().port())));

    *servers[1].0.lock().unwrap() = HealthState::StoreFailed;
    eventually("the first to take clients", async || (ask(0, "PING").await == "+PONG\r\n").then_some(()))
        .await;
    assert_eq!(switches.ask("PING").await, "[pong, ]");

    *servers[0].0.lock().unwrap() = HealthState::Left;
    let is_refused = async || {
        // A bundle would close the connection instead.
        let mut client = front_ends[0].connect_as_user().await;
        client.try_send("SELECT 100\r\nSUBSCRIBE news\r\n").await.ok()?;
        client.line().await?;
        client.line().await.filter(|reply| reply.starts_with("-MASTERDOWN"))
    };
    eventually("a server that gets no messages to say so", is_refused).await;
}
