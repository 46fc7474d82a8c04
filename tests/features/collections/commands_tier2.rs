//! Random commands on collections, streams and bits get the replies of a real Redis.
//!
//! Each round plays one game on the keys `a` and `b`. Some commands get a key of another kind, or a wrong argument.

use std::net::SocketAddr;
use std::process::Command;

use dkvs_tests::processes::Process;
use dkvs_tests::redis::{RawClient, RedisFrontEnd};
use dkvs_tests::tools::skip;
use dkvs_tests::{Cluster, Plan, free_ports};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

/// Rounds of each game in each protocol.
const ROUNDS: u64 = 2;
const STREAM_ROUNDS: u64 = 12;
const ROUND_LEN: usize = 100;

/// A key of each kind, which is named after it.
const OTHER_KEYS: &str = "SET string v|HSET hash f v|RPUSH list 1|SADD set 1 2|ZADD zset 0 a";

struct Game {
    kind: &'static str,
    /// Fills a key.
    fill: &'static str,
    /// Shows its state.
    show: &'static str,
    /// `|` separates them. [`words`] has the placeholders.
    commands: &'static str,
}

const GAMES: [Game; 6] = [
    Game {
        kind: "hash",
        fill: "HSET $K $M $V $M $V $M $V",
        show: "HGETALL $K",
        commands: "HMSET $K $M $V|HSETNX $K $M $V|HDEL $K $M $M|HGET $K $M|HMGET $K $M $M|HEXISTS $K $M|HLEN $K|\
            HSTRLEN $K $M|HKEYS $K|HVALS $K|HINCRBY $K $M $V|HINCRBYFLOAT $K $M $V|HINCRBYFLOAT $K $M inf|\
            HRANDFIELD $K|HRANDFIELD $K $R|HRANDFIELD $K $R WITHVALUES|HSCAN $K 0|HSCAN $K 0 MATCH $G COUNT $N",
    },
    Game {
        kind: "list",
        fill: "RPUSH $K $M $M $M",
        show: "LRANGE $K 0 -1",
        commands: "LPUSH $K $M $M|LPUSHX $K $M|RPUSHX $K $M $M|LPOP $K|RPOP $K|LPOP $K $N|RPOP $K $N|LLEN $K|\
            LINDEX $K $N|LRANGE $K $N $N|LSET $K $N $M|LINSERT $K BEFORE $M $M|LINSERT $K after $M $M|\
            LREM $K $N $M|LTRIM $K $N $N|LPOS $K $M|LPOS $K $M RANK $N|LPOS $K $M RANK $N COUNT $N MAXLEN $N|\
            RPOPLPUSH $K $K|LMOVE $K $K $E $E|LMPOP 1 $K $E|LMPOP 2 $K $K $E COUNT $N|LMPOP $I $K $E|SORT $K|\
            SORT $K ALPHA DESC LIMIT $N $N|SORT_RO $K BY nosort DESC LIMIT $N $N",
    },
    Game {
        kind: "set",
        fill: "SADD $K $M $M $M",
        show: "SMEMBERS $K",
        commands: "SREM $K $M $M|SISMEMBER $K $M|SMISMEMBER $K $M $M|SCARD $K|SPOP $K $A|SMOVE $K $K $M|\
            SRANDMEMBER $K|SRANDMEMBER $K $R|SSCAN $K 0 COUNT 99|SSCAN $K 0 MATCH $G COUNT 99|SUNION $K $L|\
            SINTER $K $L|SDIFF $K $L|SDIFF $K $L $L|SINTERCARD 2 $K $L LIMIT $N|SINTERCARD $N $K $L|\
            SUNIONSTORE $K $K $K|SINTERSTORE $K $K|SDIFFSTORE $K $K|SDIFFSTORE $K $K $K|\
            SORT $K DESC|SORT_RO $K ALPHA LIMIT $N $N",
    },
    Game {
        kind: "zset",
        fill: "ZADD $K $S $M $S $M $S $M",
        show: "ZRANGE $K 0 -1 WITHSCORES",
        commands: "ZADD $K $F $S $M|ZADD $K $F $F $S $M|ZADD $K $F CH $S $M $S $M|ZINCRBY $K $S $M|ZREM $K $M $M|\
            ZSCORE $K $M|ZMSCORE $K $M $M|ZCARD $K|ZRANK $K $M|ZREVRANK $K $M|ZREVRANK $K $M WITHSCORE|\
            ZCOUNT $K $B $B|ZRANGE $K $N $N $O|ZREVRANGE $K $N $N $O|ZRANGE $K $B $B BYSCORE $O $O|\
            ZRANGEBYSCORE $K $B $B $O|ZREVRANGEBYSCORE $K $B $B $O $O|ZREMRANGEBYRANK $K $N $N|\
            ZREMRANGEBYSCORE $K $B $B|ZPOPMIN $K|ZPOPMAX $K $N|ZMPOP 1 $K MIN|ZMPOP 2 $K $K max COUNT $N|\
            ZRANDMEMBER $K|ZRANDMEMBER $K $R WITHSCORES|ZSCAN $K 0 MATCH $G|ZUNION 2 $K $L $C WITHSCORES|\
            ZINTER 2 $K $L $C WITHSCORES|ZDIFF 2 $K $L $O|ZUNION $N $K $L|ZINTERCARD 2 $K $L LIMIT $N|\
            ZUNIONSTORE $K 2 $K $K $C|ZINTERSTORE $K 2 $K $K $C|ZDIFFSTORE $K 1 $K|ZRANGESTORE $K $K $N $N $O|\
            ZRANGESTORE $K $K $B $B BYSCORE $O",
    },
    // Ranges of members are defined only if all scores are equal.
    Game {
        kind: "zset",
        fill: "ZADD $K 0 $M 0 $M 0 $M",
        show: "ZRANGE $K 0 -1",
        commands: "ZLEXCOUNT $K $X $X|ZRANGEBYLEX $K $X $X|ZREVRANGEBYLEX $K $X $X $O|ZRANGE $K $X $X BYLEX $O $O|\
            ZREMRANGEBYLEX $K $X $X|SORT $K ALPHA|SORT $K BY nosort DESC LIMIT $N $N",
    },
    Game {
        kind: "string",
        fill: "SETBIT $K $P 1",
        show: "GET $K",
        commands: "SETBIT $K $P $I|GETBIT $K $P|BITCOUNT $K|BITCOUNT $K $N $N $U|BITCOUNT $K $N $P $U|\
            BITPOS $K $I|BITPOS $K $I $N|BITPOS $K $I $N $P $U|BITPOS $K $I $N $N|BITFIELD_RO $K GET $T $P|\
            BITFIELD $K SET $T $P $V GET $T #1|BITFIELD $K OVERFLOW $W INCRBY $T $P $V INCRBY $T 0 $N|\
            BITFIELD $K OVERFLOW $W SET $T $P $N",
    },
];

/// Their commands change one key by another.
const BUNDLE_GAMES: [Game; 4] = [
    Game {
        commands: "RPOPLPUSH $K $L|LMOVE $K $L $E $E|LMPOP 2 $K $L $E COUNT $N|BLMOVE $K $L $E $E 0.001|\
            BRPOP $K $L 0.001|RENAME $K $L|RENAMENX $K $L|SORT $K ALPHA LIMIT $N $N STORE $L|MSET w1 7 wa 3 wb -1|\
            SORT $K BY w* DESC GET # GET w*|SORT_RO $K BY nosort GET h*sh->f",
        ..GAMES[1]
    },
    Game {
        commands: "SMOVE $K $L $M|SMOVE $K $L $M|SUNIONSTORE b $K $L|SINTERSTORE $K $L a|SDIFFSTORE b $K $L|DBSIZE",
        ..GAMES[2]
    },
    Game {
        commands: "ZUNIONSTORE b 2 $K $L $C|ZINTERSTORE b 2 $K $L $C|ZDIFFSTORE b 2 $K $L|ZMPOP 2 $K $L MIN|\
            ZRANGESTORE $K $L $N $N $O|ZRANGESTORE $K $L $B $B BYSCORE $O|BZPOPMAX $K $L 0.001",
        ..GAMES[3]
    },
    Game {
        commands: "BITOP AND b $K $L|BITOP or $K $L a|BITOP XOR b $K $L|BITOP NOT $K $L|MSETNX $K $V $L $V|DEL $K $L",
        ..GAMES[5]
    },
];

/// Its ids do not come from a clock.
const STREAM_GAME: Game = Game {
    kind: "stream",
    fill: "XADD $K 3-* $M $V",
    show: "XINFO STREAM $K",
    commands: "XADD $K $D $M $V $M $V|XADD $K NOMKSTREAM $Q 3-* f v|XTRIM $K $Q|XDEL $K $D $D|XLEN $K|\
        XRANGE $K $J $J|XREVRANGE $K $J $J COUNT $N|XSETID $K $D ENTRIESADDED $N MAXDELETEDID $D|\
        XREAD COUNT $N STREAMS $K $L $D $D|XREAD BLOCK 1 STREAMS $K $|XGROUP CREATE $K $H $D MKSTREAM|\
        XGROUP CREATE $K g 0 MKSTREAM|XGROUP CREATE a g 0|XGROUP CREATE $K $H $ ENTRIESREAD $N|XGROUP SETID $K $H $D|\
        XGROUP DESTROY $K h|XGROUP CREATECONSUMER $K $H $Y|XGROUP DELCONSUMER $K $H $Y|\
        XREADGROUP GROUP g $Y STREAMS $K >|XREADGROUP GROUP $H $Y COUNT $N STREAMS $K >|\
        XREADGROUP GROUP $H $Y NOACK BLOCK 1 STREAMS $K >|XREADGROUP GROUP $H $Y STREAMS a b $D >|\
        XREADGROUP GROUP $H $Y COUNT $N STREAMS $K 0|XACK $K $H $D $D|XPENDING $K $H|XPENDING $K $H $J $J $N|\
        XPENDING $K $H IDLE $Z - + 9 $Y|XCLAIM $K $H $Y $Z $D $D|XCLAIM $K $H $Y 0 $D FORCE JUSTID TIME 5|\
        XCLAIM $K $H $Y $Z $D RETRYCOUNT $N LASTID $D|XAUTOCLAIM $K $H $Y $Z $J COUNT $I|\
        XAUTOCLAIM $K $H $Y 0 0 JUSTID|XINFO GROUPS $K|XINFO CONSUMERS $K $H|XINFO STREAM $K FULL COUNT $N",
};

/// Commands that every game has.
const ANY_KIND: &str = "TYPE $K|EXISTS $K|PEXPIREAT $K 33177117420000|PEXPIRETIME $K|MGET $K $L|STRLEN $K|DEL a|\
    COPY a b|COPY b a REPLACE";

/// What a placeholder stands for. `|` separates the choices.
fn words(placeholder: char, is_old: bool) -> &'static str {
    match placeholder {
        'M' => "a|b|c|ab|1|2|10|-3|\"\"",
        'V' => "1|-5|200|0.1|2e-7|9223372036854775806|abc|\"\"",
        'N' => "0|0|1|1|2|3|7|-1|-1|-2|-5|2000000000",
        'R' => "0|1|2|99|-1|-20|-9223372036854775808",
        'A' => "0|99|-1",
        // Redis 7.0 prints 17 digits, and keeps -0.
        'S' if is_old => "0|1|1|2|-3|1.5|0x10|inf|-inf|nan",
        'S' => "0|1|1|2|-3|1.5|0x10|inf|-inf|nan|0.1|1e-7|1e23|123456.789|1e999",
        'C' if is_old => "|WEIGHTS 2 1|WEIGHTS 1|AGGREGATE MIN|WEIGHTS 1 3 AGGREGATE max",
        'C' => "|WEIGHTS 2 0.3|WEIGHTS 1|AGGREGATE MIN|WEIGHTS 1 3 AGGREGATE max|WEIGHTS 0 -1",
        'B' => "-inf|-inf|+inf|+inf|(inf|0|1|(1|2|(2|(|1e999",
        'X' => "-|-|+|+|[a|(a|[b|(c|[|(1|a",
        'F' => "NX|XX|GT|LT|CH|INCR|incr",
        'O' => "||WITHSCORES|WITHSCORES|REV|REV|LIMIT 1 2|LIMIT 0 -1|LIMIT 2 -1|LIMIT -1 1|LIMIT 0 0",
        'G' => "*|a*|?|[^a]*|\"\"",
        'E' => "LEFT|right",
        'I' => "0|0|1|1|2",
        'P' => "0|1|5|7|8|13|23|40|-1",
        'U' => "|BIT|bit|BYTE",
        'T' => "u1|u4|u8|u63|i1|i5|i8|i64|u64",
        'W' => "WRAP|SAT|FAIL",
        'D' => "0|1|2-5|3|3|3-1|3-1|3-2|3-3|3-5",
        'J' => "-|-|+|+|3|(3|3-2|(3-2|(0-0|18446744073709551615",
        'Q' => "MAXLEN 0|MAXLEN 3|MAXLEN = 5|MAXLEN ~ 1|MINID 3-1|MINID ~ 0 LIMIT 0|MAXLEN 1 LIMIT 1|LIMIT 1",
        'H' => "g|g|g|h",
        'Y' => "ada|bob",
        'Z' => "0|0|-1|99999999",
        _ => panic!("${placeholder} is no placeholder"),
    }
}

#[tokio::test]
async fn random_commands_on_collections_get_the_replies_of_redis() {
    compare_with_redis(Plan::of(3), 101, &GAMES, ROUNDS).await;
}

#[tokio::test]
async fn they_also_do_in_a_bundle_and_across_its_keys() {
    compare_with_redis(Plan::of(3), 16, &Vec::from_iter(GAMES.into_iter().chain(BUNDLE_GAMES)), ROUNDS).await;
}

#[tokio::test]
async fn they_also_do_while_collections_go_from_flat_to_paged_and_back() {
    let mut plan = Plan::of(3);
    plan.configure = |config| {
        config.page_limits.flat_len_max = 20;
        config.page_limits.entries_max = 2;
    };
    compare_with_redis(plan, 101, &GAMES, ROUNDS).await;
}

#[tokio::test]
async fn random_commands_on_streams_get_the_replies_of_redis() {
    for db in [101, 16] {
        compare_with_redis(Plan::of(3), db, &[STREAM_GAME], STREAM_ROUNDS).await;
    }
}

async fn compare_with_redis(plan: Plan, db: u8, games: &[Game], rounds: u64) {
    let output = Command::new("redis-server").arg("--version").output();
    let version =
        output.map(|output| String::from_utf8_lossy(&output.stdout).into_owned()).unwrap_or_default();
    if !version.contains(" v=7.") {
        return skip("there is no redis-server 7 (Debian package redis-server)");
    }
    let (directory, port) = (tempfile::tempdir().unwrap(), free_ports(1)[0]);
    let _redis = Process::redis(directory.path(), port, &[]);
    let cluster = Cluster::start(plan).await;
    let front_end = RedisFrontEnd::open(&cluster).await;

    for protocol in [2, 3] {
        let mut clients =
            [RawClient::connect(SocketAddr::from(([127, 0, 0, 1], port))).await, front_end.select(db).await];
        for client in &mut clients {
            reply(client, &format!("HELLO {protocol}")).await;
        }
        let [theirs, ours] = &mut clients;
        for (game, round) in games.iter().flat_map(|game| (0..rounds).map(move |round| (game, round))) {
            let lines = round_of(game, protocol * rounds + round, version.contains(" v=7.0."));
            for (number, line) in lines.iter().enumerate().filter(|(_, line)| is_comparable(line, &version)) {
                let got = reply(ours, line).await;
                // A wrong argument may name a second key. The refusal has changed nothing.
                if db == 16 || !got.contains("several keys in one step") {
                    let expected = reply(theirs, line).await;
                    if blames_argument_before_key(line, &got, &expected) {
                        continue;
                    }
                    let (got, expected) = (essence(line, &got), essence(line, &expected));
                    assert_eq!(got, expected, "{line} in RESP{protocol}, after {:?}", &lines[..number]);
                }
            }
        }
    }
}

async fn reply(client: &mut RawClient, line: &str) -> String {
    client.send(format!("{line}\r\n")).await;
    // Each byte becomes a character, because bitmaps are no UTF-8.
    client.reply_bytes().await.into_iter().map(char::from).collect()
}

fn round_of(game: &Game, seed: u64, is_old: bool) -> Vec<String> {
    let mut random = StdRng::seed_from_u64(seed);
    let mut lines = vec!["DEL a b string hash list set zset".to_owned()];
    lines.extend(OTHER_KEYS.split('|').map(str::to_owned));
    while lines.len() < ROUND_LEN {
        let pattern = match random.random_range(0..12) {
            0 | 1 => game.fill,
            2 => game.show,
            3 => pick(&mut random, ANY_KIND),
            _ => pick(&mut random, game.commands),
        };
        let [key, other] = [(); 2].map(|()| match pick(&mut random, "string|hash|list|set|zset") {
            kind if kind != game.kind && random.random_ratio(1, 10) => kind,
            _ => pick(&mut random, "a|a|b"),
        });
        let mut line = Vec::from_iter(pattern.split(' ').map(|word| {
            match word {
                "$K" => key,
                "$L" => other,
                _ => word
                    .strip_prefix('$')
                    .and_then(|name| name.chars().next())
                    .map_or(word, |placeholder| pick(&mut random, words(placeholder, is_old))),
            }
        }));
        match random.random_range(0..24) {
            // Without its count, SPOP would take another member than in Redis.
            0 if line[0] != "SPOP" && line.len() > 1 => _ = line.pop(),
            1 => line.push("x"),
            2 if line.len() > 2 && line[0] != "COPY" => {
                let place = random.random_range(2..line.len());
                line[place] = "x";
            }
            _ => {}
        }
        lines.push(line.join(" "));
    }
    lines.extend(["a", "b"].map(|key| game.show.replace("$K", key)));
    lines
}

fn pick(random: &mut StdRng, choices: &'static str) -> &'static str {
    let choices = Vec::from_iter(choices.split('|'));
    choices[random.random_range(0..choices.len())]
}

/// Whether this Redis treats the command as 7.2 does on x86-64.
fn is_comparable(line: &str, version: &str) -> bool {
    match line.split(' ').next().unwrap_or_default() {
        "HINCRBYFLOAT" => cfg!(target_arch = "x86_64"),
        "ZRANK" | "ZREVRANK" if line.split(' ').count() > 3 => !version.contains(" v=7.0."),
        // Redis 7.4 checks the arguments before the key.
        "BITCOUNT" | "BITPOS" => [" v=7.0.", " v=7.2."].iter().any(|old| version.contains(old)),
        // Redis 7.0 makes a consumer only once that gets entries.
        "XINFO" | "XGROUP"
            if ["CONSUMERS", "GROUPS", "FULL", "CREATECONSUMER"].iter().any(|word| line.contains(word)) =>
        {
            !version.contains(" v=7.0.")
        }
        // It also lets the last id go back behind a deleted one.
        "XSETID" => !version.contains(" v=7.0."),
        _ => true,
    }
}

/// Whether a command on a stream has two faults, of which Redis has noticed that of the key.
fn blames_argument_before_key(line: &str, got: &str, expected: &str) -> bool {
    let of_argument = ["-ERR Invalid", "-ERR Unrecognized", "-ERR unknown subcommand", "-ERR value is not"];
    let of_key = ["-WRONGTYPE", "-NOGROUP", "-ERR no such key", "-ERR The XGROUP", ":0"];
    line.starts_with('X')
        && of_argument.iter().any(|start| got.starts_with(start))
        && of_key.iter().any(|start| expected.starts_with(start))
}

/// Blanks the times in a reply about a stream, and the size of Redis's radix tree.
fn blank_times(lines: &mut [&str]) {
    let fields = ["radix-tree-keys", "radix-tree-nodes", "idle", "inactive", "seen-time", "active-time"];
    for index in 1..lines.len() - 1 {
        // The time of a pending entry comes right before the number of its deliveries.
        let is_delivery = lines[index].starts_with(':') && lines[index + 1].starts_with(':');
        if (is_delivery || fields.contains(&lines[index - 1])) && lines[index] != ":-1" {
            lines[index] = "";
        }
    }
}

/// The lines of a reply, without what Redis leaves to chance.
fn essence<'a>(line: &str, reply: &'a str) -> Vec<&'a str> {
    let mut lines = Vec::from_iter(reply.split("\r\n"));
    match line.split(' ').next().unwrap_or_default() {
        "SMEMBERS" | "SSCAN" | "SPOP" | "SUNION" | "SINTER" | "SDIFF" => lines.sort_unstable(),
        "HRANDFIELD" | "SRANDMEMBER" | "ZRANDMEMBER" if line.contains(" 99") => lines.sort_unstable(),
        "HRANDFIELD" | "SRANDMEMBER" | "ZRANDMEMBER" if reply.starts_with('$') && lines[0] != "$-1" => {
            lines = vec!["an element"];
        }
        "HRANDFIELD" | "SRANDMEMBER" | "ZRANDMEMBER" => lines.truncate(1),
        "XINFO" | "XPENDING" => blank_times(&mut lines),
        // Its wording differs between the releases of Redis.
        "XREAD" | "XREADGROUP" if reply.starts_with("-ERR Unbalanced") => lines = vec!["unbalanced"],
        _ => {}
    }
    lines
}
