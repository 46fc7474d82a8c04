//! Moving all databases of a Redis in, and out again.

use crate::redis_import::settings_tier2::one_server;
use crate::redis_import::tier2::Redis;

impl Redis {
    /// A server that can compute digests.
    pub(crate) fn with_digests() -> Option<Self> {
        Self::start(&["--enable-debug-command", "yes"])
    }

    /// A digest of all keys, their values, and whether they expire.
    pub(crate) fn digest(&self) -> String {
        self.ask("DEBUG DIGEST")
    }

    /// All about a stream, but for its inner structure and the times of its consumers.
    pub(crate) fn stream(&self, key: &str) -> String {
        let reply = self.ask(&format!("XINFO STREAM {key} FULL COUNT 0"));
        let mut lines = reply.lines();
        let mut kept = Vec::new();
        while let Some(line) = lines.next() {
            if line.starts_with("radix-tree") || line.ends_with("-time") {
                lines.next();
            } else {
                kept.push(line);
            }
        }
        kept.join(" ")
    }
}

#[test]
fn all_types_come_back_as_they_were() {
    let (Some(source), Some(target)) = (Redis::with_digests(), Redis::with_digests()) else { return };
    source.eval(
        "for _, size in ipairs({3, 3000}) do for i=1,size do local word=i..string.rep('\\255',400) \
         redis.call('RPUSH','list'..size,word) redis.call('HSET','hash'..size,i,word) \
         redis.call('SADD','set'..size,word) redis.call('ZADD','zset'..size,i/7,word) \
          redis.call('XADD','stream'..size,i,'f',word) end end",
    );
    for command in [
        "ZADD zset3 -inf low 1e300 high",
        "SETRANGE long 9000000 x",
        "-n 3 SET session ada EX 3600",
        "-n 15 HSET cart apples 3",
        "-n 15 EXPIRE cart 3600",
        "XGROUP CREATE empty g $ MKSTREAM",
        "XGROUP CREATE stream3000 g 0",
        "XGROUP CREATECONSUMER stream3000 g idle",
        "XREADGROUP GROUP g ann COUNT 9 STREAMS stream3000 >",
        "XCLAIM stream3000 g bob 0 5 TIME 7 RETRYCOUNT 5",
        "XTRIM stream3000 MINID 3",
        "XDEL stream3000 6 3000",
        "XGROUP CREATE stream3 g 0",
        "XREADGROUP GROUP g ann STREAMS stream3 >",
        "XTRIM stream3 MAXLEN 0",
    ] {
        source.ask(command);
    }
    let cluster = one_server();
    let imported = cluster.run(&format!("import {}", source.whole_url()));
    assert!(imported.code == 0 && imported.text().ends_with("; databases 0, 3, 15\n"), "{imported:?}");
    cluster.run("keys --db 15").is(0, "cart\n", "");

    let export = format!("export {}", target.whole_url());
    target.ask("-n 7 SET stale 1");
    cluster.run(&export).says(4, "its database 7 has keys: add --yes");
    assert_eq!(cluster.run(&format!("{export} --yes --json")).json()["keys"], 14);
    assert_eq!(source.digest(), target.digest());
    for key in ["empty", "stream3", "stream3000"] {
        assert!(
            source.stream(key) == target.stream(key),
            "{:.900}\n{:.900}",
            source.stream(key),
            target.stream(key)
        );
    }
    let ttl: u32 = target.ask("-n 3 TTL session").trim().parse().unwrap();
    assert!((3_000..=3_600).contains(&ttl), "{ttl}");
}

#[test]
fn no_database_changes_without_consent_and_a_drained_one_becomes_empty() {
    let Some(redis) = Redis::start(&["--databases", "64"]) else { return };
    let cluster = one_server();
    let import = format!("import {}", redis.whole_url());
    redis.ask("-n 2 RPUSH jobs one");
    cluster.run_all(&[&import]);
    redis.ask("-n 2 LPOP jobs");
    redis.ask("SET color green");
    cluster.run(&import).says(4, "in database 2, the import would delete 1 key, such as \"jobs\". Add --yes");
    redis.ask("-n 40 SET far away");
    cluster.run(&format!("{import} --yes")).says(4, "database 40 has keys, which have no place here");
    cluster.check_redis(&[("GET color", "nil"), ("SELECT 2; LLEN jobs", "1")]);
    cluster.run_all(&[&format!("{import} --yes --allow-loss")]);
    cluster.check_redis(&[("GET color", "green"), ("SELECT 2; DBSIZE", "0")]);
}

#[test]
fn an_export_changes_nothing_unless_all_databases_have_a_place() {
    let Some(redis) = Redis::start(&[]) else { return };
    let cluster = one_server();
    let export = format!("export --yes {}", redis.whole_url());
    redis.ask("SET own key");
    cluster.run(&export).says(4, "the databases 0 to 31 have no keys");
    cluster.redis(&["SET a 1", "SELECT 17", "SET b 2", "SELECT 102", "RPUSH jobs one"]);
    cluster.run(&export).says(4, "it has no database 17: export that with --db 17");
    cluster.run(&format!("export --yes --db 19 {}", redis.url(0))).says(4, "database 19 has no keys here");
    cluster.run_all(&[
        &format!("export --db 17 {}", redis.url(1)),
        &format!("export --db 102 {}", redis.url(2)),
    ]);
    assert_eq!(
        ["GET own", "-n 1 GET b", "-n 2 LPOP jobs"].map(|it| redis.ask(it)),
        ["key\n", "2\n", "one\n"]
    );
}
