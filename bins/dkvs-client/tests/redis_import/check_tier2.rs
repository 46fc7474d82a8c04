//! Checking whether a Redis would fit. No test here has a DKVS cluster.

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::helpers::cluster::{Ran, client, ran};
use crate::redis_import::tier2::Redis;

/// `rest` follows the port in the command line.
fn check(redis: &Redis, login: &str, rest: &str) -> Ran {
    let directory = TempDir::new().expect("a directory");
    let arguments = format!("import --check redis://{login}@127.0.0.1:{}{rest}", redis.port);
    ran(client(directory.path()).args(arguments.split(' ')))
}

fn names(class: &Value) -> Vec<&str> {
    class.as_array().into_iter().flatten().filter_map(|used| used["name"].as_str()).collect()
}

#[test]
fn a_redis_that_fits_is_told_the_next_command() {
    let Some(redis) = Redis::start(&[]) else { return };
    let import = format!("dkvs-client import --follow redis://:PASSWORD@127.0.0.1:{}", redis.port);
    let says = |part: &str| {
        let ran = check(&redis, ":secret", "");
        assert!(ran.code == 0 && ran.text().contains(part) && !ran.text().contains("secret"), "{ran:?}");
    };
    says("There is nothing to import.\n");
    redis.ask("SET color green");
    says(&format!("start the DKVS servers, and run:\n  {import}\n"));
    redis.ask("INCR visits");
    redis.ask("-n 3 SADD tags a");
    redis.eval("redis.call('GET','color')");
    says(&format!("Next, start the DKVS servers, and run:\n  {import}\n"));

    // The earlier runs have left no command in the report.
    let json = check(&redis, ":secret", " --json").json();
    let classes = ["work", "refused"].map(|class| names(&json["commands"][class]).join(" "));
    assert_eq!(classes, ["eval get incr sadd set", ""]);
    assert_eq!(json["databases"][0]["types"], json!({"string": {"keys": 2, "bytes": 6}}));

    redis.ask("ACL SETUSER ann on >pass ~* +@read +@connection");
    let blind = check(&redis, "ann:pass", " --json").json();
    assert_eq!((&blind["commands"], &blind["databases"]), (&Value::Null, &json["databases"]));
    assert!(blind["caveats"].to_string().contains("commands are not checked"), "{blind}");
}

#[test]
fn each_obstacle_is_named_and_fails_the_check() {
    let Some(redis) = Redis::start(&["--databases", "64"]) else { return };
    for command in ["-n 1 XADD log * a 1", "-n 2 SETRANGE long 67108864 x", "-n 3 SET a 1", "-n 40 SET far 1"]
    {
        redis.ask(command);
    }
    redis.ask("PFADD visitors ada");
    redis.ask("SWAPDB 50 51");
    let all = check(&redis, ":secret", "");
    for part in [
        "in database 2, 1 keys, whose values have more than 67108864 bytes: long\n",
        "do not work (unknown to DKVS):\n    SWAPDB (1)\n",
        "This Redis does not fit:\n  - 1 key cannot be copied\n  - database 40 has keys",
    ] {
        assert!(all.code == 4 && all.text().contains(part), "{part}: {all:?}");
    }
    let json = check(&redis, ":secret", "/3 --json").json();
    assert_eq!((&json["ok"], &json["kind"]), (&json!(false), &json!("does_not_fit")), "{json}");
    assert_eq!(names(&json["commands"]["refused"]), ["swapdb"]);
    assert!(names(&json["commands"]["work"]).contains(&"xadd"), "{json}");

    redis.ask("CONFIG RESETSTAT");
    assert_eq!(
        ["/1", "/2", "/3", "/40"].map(|database| check(&redis, ":secret", database).code),
        [0, 4, 0, 4]
    );
}

#[test]
fn a_long_string_fits_a_bundle() {
    let Some(redis) = Redis::start(&[]) else { return };
    redis.eval("redis.call('SET','long',string.rep('x',2e6))");
    redis.ask("CONFIG RESETSTAT");
    let ran = check(&redis, ":secret", "");
    assert!(ran.code == 0 && ran.text().contains("This Redis fits"), "{ran:?}");
}

#[test]
fn pending_entries_count_with_their_length_in_dkvs() {
    let Some(redis) = Redis::start(&[]) else { return };
    redis.eval("for id=1,5000 do redis.call('XADD','log',id,'f','v') end");
    redis.ask("XGROUP CREATE log g 0");
    redis.ask("XREADGROUP GROUP g sixteen-bytes-ok STREAMS log >");
    let json = check(&redis, ":secret", " --json").json();
    assert_eq!(json["databases"][0]["types"]["stream"]["bytes"], 4 + 5_000 * (40 + 88), "{json}");
}

#[test]
fn the_check_names_what_would_differ() {
    let Some(redis) = Redis::start(&["--maxmemory", "100000000", "--maxmemory-policy", "allkeys-lru"]) else {
        return;
    };
    redis.ask("ACL SETUSER ann on >pass ~cart:* +@read");
    let ran = check(&redis, ":secret", "");
    for part in ["beyond 100,000,000 bytes, by the policy allkeys-lru", "Redis has the users ann, default"] {
        assert!(ran.code == 0 && ran.text().contains(part), "{part}: {ran:?}");
    }
}
