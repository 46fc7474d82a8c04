//! Redis commands that share a read or a write get the replies that they would get one by one.

use dkvs::{Bytes, ClientConfig};
use dkvs_redis::Config;
use dkvs_tests::redis::RedisFrontEnd;
use dkvs_tests::{Cluster, PATIENCE, Plan, SILENCE_MAX};
use futures::future::join_all;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

const VALUE_LEN_MAX: usize = 16;

/// A time in 2096, in seconds.
const LATER: u64 = 4_000_000_000;

/// One key of a plain Redis: its value and its end.
#[derive(Clone, Default)]
struct Model(Option<(String, Option<u64>)>);

impl Model {
    fn run(&mut self, command: &str) -> String {
        let words: Vec<&str> = command.split(' ').collect();
        let value = self.0.as_ref().map_or("nil".into(), |(value, _)| value.clone());
        let count = |counts: bool| u8::from(counts).to_string();
        match (words[0], &words[2..], &mut self.0) {
            ("SET", [value], _) if value.len() > VALUE_LEN_MAX => {
                format!("ERR the value has {} bytes; at most {VALUE_LEN_MAX} are allowed", value.len())
            }
            ("SET", [value, options @ ..], key) => {
                let end = options.last().map(|end| end.parse().unwrap());
                *key = Some(((*value).into(), end)).filter(|_| end != Some(1));
                "OK".into()
            }
            ("GET", [], _) | ("GETEX", _, None) => value,
            ("MGET", [_], _) => format!("[{value}, {value}]"),
            ("EXISTS", [], key) => count(key.is_some()),
            ("DEL", [], key) => count(key.take().is_some()),
            ("EXPIRETIME", [], None) => "-2".into(),
            ("EXPIRETIME", [], Some((_, end))) => end.map_or("-1".into(), |end| end.to_string()),
            ("PERSIST" | "EXPIREAT", _, None) => count(false),
            ("PERSIST", [], Some((_, end))) => count(end.take().is_some()),
            ("GETEX", [_, "0"], Some(_)) => "ERR invalid expire time in 'getex' command".into(),
            ("GETEX", [_, new], Some(_)) => {
                self.run(&format!("EXPIREAT key {new}"));
                value
            }
            ("EXPIREAT", [new, condition @ ..], Some((_, end))) => {
                let new: u64 = new.parse().unwrap();
                let is_allowed = match condition {
                    ["NX"] => end.is_none(),
                    ["XX"] => end.is_some(),
                    ["GT"] => end.is_some_and(|end| new > end),
                    ["LT"] => end.is_none_or(|end| new < end),
                    _ => true,
                };
                if is_allowed {
                    *end = Some(new);
                    self.0.take_if(|_| new < LATER);
                }
                count(is_allowed)
            }
            _ => panic!("the model lacks {command}"),
        }
    }

    /// Whether some interleaving of the connections, followed by `last`, has these replies.
    fn explains(&self, connections: &[&[(String, String)]], last: &[(String, String)]) -> bool {
        if connections.iter().all(|steps| steps.is_empty()) {
            return last.is_empty() || self.explains(&[last], &[]);
        }
        (0..connections.len()).any(|next| {
            let Some(((command, reply), rest)) = connections[next].split_first() else { return false };
            let (mut model, mut connections) = (self.clone(), connections.to_vec());
            connections[next] = rest;
            model.run(command) == *reply && model.explains(&connections, last)
        })
    }
}

fn command(random: &mut StdRng, key: &str) -> String {
    let value = random.random_range(0..1_000);
    let end = if random.random_range(0..8) == 0 { 1 } else { LATER + random.random_range(0..4) };
    match random.random_range(0..16) {
        0..3 => format!("SET {key} {value}"),
        3 => format!("SET {key} {value} EXAT {end}"),
        4 => format!("SET {key} {value:020}"),
        5 => format!("GET {key}"),
        6 => format!("MGET {key} {key}"),
        7 => format!("EXISTS {key}"),
        8 => format!("EXPIRETIME {key}"),
        9 => format!("DEL {key}"),
        10 => format!("PERSIST {key}"),
        11 => format!("GETEX {key} EXAT {}", if value < 200 { 0 } else { end }),
        _ => format!("EXPIREAT {key} {end}{}", ["", " NX", " XX", " GT", " LT"][value % 5]),
    }
}

#[tokio::test]
#[ignore = "second tier"]
async fn pipelines_on_one_key_have_the_replies_of_some_serial_order() {
    let cluster = Cluster::start(Plan::of(3)).await;
    let client = ClientConfig {
        timeout: PATIENCE,
        silence_max: SILENCE_MAX,
        value_len_max: VALUE_LEN_MAX,
        ..ClientConfig::default()
    };
    let front_end = RedisFrontEnd::open_with(&cluster, client, Config::default()).await;
    let mut clients = join_all((0..4).map(|_| front_end.connect())).await;
    for seed in 0..300 {
        let (mut random, key) = (StdRng::seed_from_u64(seed), format!("key-{seed}"));
        let (mut model, first) = (Model::default(), format!("SET {key} first"));
        assert_eq!(clients[0].ask(&first).await, model.run(&first));
        let mut histories = Vec::new();
        for client in &mut clients {
            let commands: Vec<_> =
                (0..random.random_range(1..5)).map(|_| command(&mut random, &key)).collect();
            client.send(commands.join("\r\n") + "\r\n").await;
            histories.push(Vec::from_iter(commands.into_iter().map(|command| (command, String::new()))));
        }
        for (client, history) in clients.iter_mut().zip(&mut histories) {
            for (_, reply) in history {
                *reply = client.reply().await;
            }
        }
        let mut last = Vec::new();
        for command in [format!("GET {key}"), format!("EXPIRETIME {key}")] {
            last.push((command.clone(), clients[0].ask(&command).await));
        }
        let connections: Vec<_> = histories.iter().map(Vec::as_slice).collect();
        assert!(model.explains(&connections, &last), "seed {seed}: {histories:#?}, then {last:?}");
    }
}

#[tokio::test]
async fn refreshes_at_the_same_time_leave_one_value() {
    let cluster = Cluster::start(Plan::of(3)).await;
    let front_ends = [RedisFrontEnd::open(&cluster).await, RedisFrontEnd::open(&cluster).await];
    let library = cluster.client().await;
    // More than a key may have siblings.
    let mut clients = join_all((0..120).map(|number| front_ends[number % 2].connect())).await;
    assert_eq!(clients[0].ask("SET session user").await, "OK");
    for (command, expected) in [("EXPIRE session 1000", "1"), ("GETEX session EX 2000", "user")].repeat(3) {
        let replies = join_all(clients.iter_mut().map(|client| client.ask(command))).await;
        assert!(replies.iter().all(|reply| reply == expected), "{replies:?}");
        assert_eq!(library.get("session").await.unwrap().siblings(), [Some(Bytes::from("user"))]);
    }
}

#[tokio::test]
async fn a_shared_write_that_fails_is_an_error_only_for_commands_that_write() {
    let mut cluster = Cluster::start(Plan::of(3)).await;
    let client = ClientConfig { timeout: std::time::Duration::from_secs(2), ..ClientConfig::default() };
    let front_end = RedisFrontEnd::open_with(&cluster, client, Config::default()).await;
    let mut clients = join_all((0..4).map(|_| front_end.connect())).await;
    for client in &mut clients {
        client.ask("DKVS.QUORUM 3 1 3").await;
    }
    assert_eq!(clients[0].ask("SET a 1 EX 1000").await, "OK");
    cluster.kill(cluster.owners("a", 3)[2]);
    let commands = ["EXPIRE a 2000", "EXPIRE a 3000", "EXPIRE a 10 NX", "GETEX a"];
    let replies =
        join_all(clients.iter_mut().zip(commands).map(|(client, command)| client.ask(command))).await;
    let is_failure = |reply: &String| reply.starts_with("UNKNOWN") || reply.starts_with("TRYAGAIN");
    assert!(replies[..2].iter().all(is_failure), "{replies:?}");
    assert_eq!(replies[2..], ["0", "1"]);
}
