//! Replies that stay packed, or are sent in parts, have the same form as short ones.

use dkvs_tests::redis::{RawClient, RedisFrontEnd};
use dkvs_tests::{Cluster, Plan};

/// Enough elements to stay packed, and enough bytes for two parts.
const COUNT: usize = 1_100;

fn member(number: usize) -> String {
    format!("{number:0256}")
}

fn bulk(text: &str) -> String {
    format!("${}\r\n{text}\r\n", text.len())
}

fn each(element: impl Fn(usize) -> String) -> String {
    (0..COUNT).map(element).collect()
}

async fn fill(client: &mut RawClient, command: &str, words: impl Fn(usize) -> String) {
    for start in (0..COUNT).step_by(100) {
        client
            .ask(&format!("{command} {}", Vec::from_iter((start..start + 100).map(&words)).join(" ")))
            .await;
    }
}

async fn text(client: &mut RawClient, command: &str) -> String {
    client.send(format!("{command}\r\n")).await;
    String::from_utf8_lossy(&client.reply_bytes().await).into()
}

fn sorted_lines(text: &str) -> Vec<&str> {
    let mut lines = Vec::from_iter(text.lines());
    lines[1..].sort_unstable();
    lines
}

#[tokio::test]
async fn long_replies_keep_their_form_in_both_protocols_and_in_scripts() {
    let cluster = Cluster::start(Plan::of(1)).await;
    let front_end = RedisFrontEnd::open(&cluster).await;
    let mut two = front_end.select(101).await;
    let mut three = front_end.select(101).await;
    text(&mut three, "HELLO 3").await;
    fill(&mut two, "ZADD z", |number| format!("{number} {}", member(number))).await;
    fill(&mut two, "HSET h", |number| format!("{} {number}", member(number))).await;
    fill(&mut two, "SADD s", member).await;

    let pair = |number: usize| bulk(&member(number)) + &bulk(&number.to_string());
    let members = each(|number| bulk(&member(number)));
    let flat = format!("*{}\r\n{}", 2 * COUNT, each(pair));
    let scored = each(|number| format!("*2\r\n{},{number}\r\n", bulk(&member(number))));
    assert!(text(&mut two, "ZRANGE z 0 -1").await == format!("*{COUNT}\r\n{members}"));
    assert!(text(&mut two, "ZRANGE z 0 -1 WITHSCORES").await == flat);
    assert!(text(&mut three, "ZRANGE z 0 -1 WITHSCORES").await == format!("*{COUNT}\r\n{scored}"));
    assert!(sorted_lines(&text(&mut two, "HGETALL h").await) == sorted_lines(&flat));

    let set = format!("~{COUNT}\r\n{members}");
    let map = format!("%{COUNT}\r\n{}", each(pair));
    for (name, key, expected) in [("SMEMBERS", "s", set), ("HGETALL", "h", map)] {
        let script = format!("EVAL \"redis.setresp(3) return redis.call('{name}', KEYS[1])\" 1 {key}");
        for command in [format!("{name} {key}"), script] {
            assert!(sorted_lines(&text(&mut three, &command).await) == sorted_lines(&expected), "{command}");
        }
    }

    let popped =
        format!("*2\r\n{}*{COUNT}\r\n{}", bulk("z"), each(|number| format!("*2\r\n{}", pair(number))));
    assert!(text(&mut two, "BZMPOP 0 1 z MIN COUNT 9999").await == popped);
}
