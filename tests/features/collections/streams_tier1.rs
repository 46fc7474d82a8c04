//! Streams in the Redis front end: waiting readers, several streams, and clusters that are not upgraded yet.

use dkvs_tests::redis::{RawClient, RedisFrontEnd};
use dkvs_tests::{Cluster, PATIENCE, Plan, eventually};

/// Has each command wait, in this order.
async fn block(front_end: &RedisFrontEnd, db: u8, commands: &[&str]) -> Vec<RawClient> {
    let mut clients = Vec::new();
    for command in commands {
        let mut client = front_end.select(db).await;
        client.send(format!("{command}\r\n")).await;
        clients.push(client);
        let line = format!("blocked_clients:{}", clients.len());
        eventually("the client waits", async || {
            front_end.connect().await.ask("INFO clients").await.contains(&line).then_some(())
        })
        .await;
    }
    clients
}

#[tokio::test]
async fn an_entry_wakes_all_readers_but_only_one_consumer_of_a_group() {
    let cluster = Cluster::start(Plan::of(3)).await;
    let open = async |server: usize| RedisFrontEnd::of(&cluster, cluster.servers()[server], PATIENCE).await;
    let front_ends = [open(0).await, open(1).await];
    for db in [101, 16] {
        let mut producer = front_ends[1].select(db).await;
        producer.check(&[("XADD s 1 f old; XGROUP CREATE s g $", "OK")]).await;
        let commands = [
            "XREAD BLOCK 0 STREAMS other s $ $",
            "XREAD BLOCK 0 STREAMS s 1",
            "XREADGROUP GROUP g ada BLOCK 0 STREAMS s >",
            "XREADGROUP GROUP g bob BLOCK 0 STREAMS s >",
        ];
        let mut clients = block(&front_ends[0], db, &commands).await;
        producer.ask("XADD s 2 f new").await;
        for client in &mut clients[..3] {
            assert_eq!(client.reply().await, "[[s, [[2-0, [f, new]]]]]");
        }
        producer.check(&[("XPENDING s g", "[1, 2-0, 2-0, [[ada, 1]]]"), ("DEL s", "1")]).await;
        assert!(clients[3].reply().await.starts_with("NOGROUP No such key 's'"));
    }
}

#[tokio::test]
async fn a_read_of_several_streams_delivers_nothing_if_one_lacks_the_group() {
    let cluster = Cluster::start(Plan::of(3)).await;
    let front_end = RedisFrontEnd::open(&cluster).await;
    let table = [
        ("XADD a 1 f v; XADD b 2 f v; XGROUP CREATE a g 0", "OK"),
        ("XREADGROUP GROUP g c STREAMS a b > >", "NOGROUP No such key 'b'…"),
        ("MULTI; XREADGROUP GROUP g c STREAMS a b > >; PING; EXEC", "[NOGROUP No such key 'b'…"),
        (
            "XGROUP CREATE b g 0; XREADGROUP GROUP g c STREAMS a b > >",
            "[[a, [[1-0, [f, v]]]], [b, [[2-0, [f, v]]]]]",
        ),
        ("MULTI; XREADGROUP GROUP g c BLOCK 0 STREAMS a >; EXEC", "[nil]"),
        ("MULTI; XREAD BLOCK 0 STREAMS a b $ $; EXEC", "[nil]"),
        ("EVAL \"return redis.call('xread','streams','a',0)\" 1 a", "[[a, [[1-0, [f, v]]]]]"),
    ];
    for db in [101, 16] {
        front_end.select(db).await.check(&table).await;
    }
    front_end
        .select(100)
        .await
        .check(&[("XGROUP CREATE a g 0", "ERR XGROUP does not work on quorum keys…")])
        .await;
}

#[tokio::test]
async fn in_a_bundle_a_read_of_many_streams_sees_a_script_whole_or_not_at_all() {
    const STREAMS: usize = 40;
    const ENTRIES: usize = 30;
    let cluster = Cluster::start(Plan::of(3)).await;
    let front_end = RedisFrontEnd::open(&cluster).await;
    let write = async {
        let mut writer = front_end.select(16).await;
        for id in 1..=ENTRIES {
            let add = format!("EVAL \"for s = 1, {STREAMS} do redis.call('xadd',s,{id},'f','v') end\" 0");
            assert_eq!(writer.ask(&add).await, "nil");
        }
    };
    let read = async {
        let mut reader = front_end.select(16).await;
        let keys = String::from_iter((1..=STREAMS).map(|key| format!(" {key}")));
        let mut seen = 0;
        while seen < ENTRIES {
            let reply =
                reader.ask(&format!("XREAD STREAMS{keys}{}", format!(" {seen}").repeat(STREAMS))).await;
            let count = reply.matches("[f, v]").count();
            assert_eq!(count % STREAMS, 0, "{reply}");
            seen += count / STREAMS;
        }
    };
    tokio::join!(write, read);
}

#[tokio::test]
async fn a_consumer_gets_the_backlog_of_many_streams_even_if_no_commit_holds_it() {
    const STREAMS: usize = 40;
    const ENTRIES: usize = 50;
    let cluster = Cluster::start(Plan::of(1)).await;
    let front_end = RedisFrontEnd::open(&cluster).await;
    let mut client = front_end.select(16).await;
    let fill = format!(
        "for s = 1, {STREAMS} do redis.call('xgroup','create',s,'g',0,'mkstream') \
         for id = 1, {ENTRIES} do redis.call('xadd',s,id,'f','v') end end"
    );
    assert_eq!(client.ask(&format!("EVAL \"{fill}\" 0")).await, "nil");
    // Each pending entry has this name.
    let consumer = "c".repeat(10_000);
    let keys = String::from_iter((1..=STREAMS).map(|key| format!(" {key}")));
    let reply =
        client.ask(&format!("XREADGROUP GROUP g {consumer} STREAMS{keys}{}", " >".repeat(STREAMS))).await;
    assert_eq!(reply.matches("[f, v]").count(), STREAMS * ENTRIES, "{reply:.200}");
}

#[tokio::test]
async fn a_long_list_of_entries_stays_nested() {
    let cluster = Cluster::start(Plan::of(3)).await;
    let front_end = RedisFrontEnd::open(&cluster).await;
    let entries = Vec::from_iter((1..=300).map(|ms| format!("[{ms}-0, [f, v]]"))).join(", ");
    let table = [
        ("EVAL \"for ms = 1, 300 do redis.call('xadd','s',ms,'f','v') end\" 1 s", "nil"),
        ("XREAD STREAMS s 0", &format!("[[s, [{entries}]]]")),
        ("EVAL \"return redis.call('xrange','s','-','+')[300]\" 1 s", "[300-0, [f, v]]"),
    ];
    front_end.select(101).await.check(&table).await;
}

#[tokio::test]
async fn tools_get_the_answers_of_redis_about_streams() {
    let cluster = Cluster::start(Plan::of(3)).await;
    let table = [
        ("XADD s 1 f v; OBJECT ENCODING s", "stream"),
        ("COMMAND GETKEYS XGROUP CREATE s g 0", "[s]"),
        ("COMMAND GETKEYS OBJECT ENCODING s", "[s]"),
        ("XREAD BLOCK 9223372036854775807 STREAMS s 0", "ERR timeout is out of range"),
    ];
    RedisFrontEnd::open(&cluster).await.select(101).await.check(&table).await;
}
