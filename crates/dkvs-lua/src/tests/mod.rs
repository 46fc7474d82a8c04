//! Tables of scripts and their replies. All scripts of a table share one sandbox.

use std::fmt::Write;
use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use dkvs_commands::transaction::STACK_LEN;
use dkvs_resp::{Reply, Version};

use super::{Host, Sandbox, Script};

/// Knows a few commands, and one for each type of reply.
#[derive(Default)]
struct Commands {
    count: usize,
    has_page_miss: bool,
    memory_bytes_max: Option<usize>,
}

impl Host for Commands {
    fn random(&self) -> u64 {
        RandomState::new().hash_one(())
    }

    fn call(&mut self, words: &[Bytes]) -> Result<Reply, String> {
        self.count += 1;
        let pairs = || vec![(Reply::text("a"), Reply::Double(1.5))];
        Ok(match &*words[0] {
            b"ping" => Reply::Status("PONG".into()),
            b"echo" => Reply::Bulk(words[1].clone()),
            b"rpush" => Reply::count(words.len() - 2),
            b"map" => Reply::Map(pairs()),
            b"pairs" => Reply::Pairs(pairs()),
            b"set" => Reply::Set(vec![Reply::text("a")]),
            b"nulls" => Reply::Array(vec![Reply::Null, Reply::NullArray, Reply::Integer(3)]),
            b"others" => Reply::Array(vec![
                Reply::Verbatim("v".into()),
                Reply::BigNumber("9".into()),
                Reply::Boolean(false),
            ]),
            b"abort" => return Err("ABORT by the host".into()),
            _ => Reply::Error("WRONGTYPE not that".into()),
        })
    }

    fn has_page_miss(&self) -> bool {
        self.has_page_miss
    }

    fn memory_bytes_max(&self) -> usize {
        self.memory_bytes_max.unwrap_or(usize::MAX)
    }

    fn is_allowed(&self, words: &[Bytes]) -> Option<bool> {
        (words[0] != "nothing").then_some(words[0] == "ping")
    }
}

#[test]
fn replies_are_those_of_redis() {
    check(include_str!("as_redis.txt"), Version::Two);
}

#[test]
fn scripts_leave_nothing_behind() {
    check(include_str!("isolation.txt"), Version::Two);
}

#[test]
fn no_script_escapes_the_limits() {
    check(include_str!("limits.txt"), Version::Two);
}

#[test]
fn short_values_stay_within_the_limit_of_memory() {
    for make in ["redis.call('nulls')", "cjson.decode('[1,2,3]')", r"cmsgpack.unpack('\147\1\2\3')"] {
        // Only the library allocates here.
        let source = format!("local all while true do local new = {make} new[1] = all all = new end");
        let mut host = Commands { memory_bytes_max: Some(2 << 20), ..Commands::default() };
        let outcome = patient().run(&Script::new(source.into()), &[], &[], Version::Two, &mut host);
        assert!(
            outcome.as_ref().is_err_and(|error| error.contains("2 MiB of memory")),
            "{make}: {outcome:?}"
        );
    }
}

#[test]
fn no_number_of_arguments_causes_a_panic() {
    let mut sandbox = patient();
    for count in 7_975..=7_990 {
        let source = format!(
            "local t, m = {{}}, setmetatable({{}}, {{}}) for i = 1, 7990 do t[i] = {{}} end \
             pcall(function() setmetatable(m, {{}}, unpack(t, 1, {count})) end) return 1"
        );
        let outcome = outcome(&mut sandbox, &source, Version::Two);
        assert!(outcome == ":1" || outcome.contains("7,900 arguments"), "{count}: {outcome}");
    }
}

#[test]
fn replies_of_commands_follow_the_scripts_protocol_version() {
    let table = r"
        return redis.call('map')
        => *2 $1 a $3 1.5
        return {redis.call('pairs'), redis.call('set')}
        => *2 *2 $1 a $3 1.5 *1 $1 a
        return {redis.call('nulls'), redis.call('others')}
        => *2 *3 _ _ :3 *3 $1 v $1 9 :0
        redis.setresp(3) return {redis.call('map'), redis.call('pairs'), redis.call('set')}
        => *3 %1 $1 a ,1.5 *1 *2 $1 a ,1.5 ~1 $1 a
        redis.setresp(3) return {redis.call('nulls'), redis.call('nulls')[3], redis.call('others')}
        => *3 *0 :3 *3 =5 txt:v (9 #f
        return {true, false, redis.acl_check_cmd('ping'), redis.acl_check_cmd('echo')}
        => *4 :1 _ :1 _
        return redis.call('wrong')
        => -WRONGTYPE not that script: SHA, on @user_script:1.
        return {redis.pcall('wrong'), pcall(redis.call, 'wrong')}
        => *3 -WRONGTYPE not that _ $18 WRONGTYPE not that";
    check(table, Version::Three);
}

#[test]
fn no_command_follows_the_hosts_abort() {
    let catchers = [
        "redis.pcall('abort')",
        "pcall(f)",
        "xpcall(f, f)",
        "coroutine.resume(coroutine.create(f))",
        "load(f)",
    ];
    for catcher in catchers {
        let source = format!("local function f() redis.call('abort') end {catcher} redis.call('ping')");
        let mut host = Commands::default();
        let outcome = Sandbox::default().run(&Script::new(source.into()), &[], &[], Version::Two, &mut host);
        assert_eq!((outcome, host.count), (Err("ABORT by the host".into()), 1), "{catcher}");
    }
}

#[test]
fn the_hosts_abort_raises_one_error_and_keeps_the_vm() {
    let mut sandbox = patient();
    assert_eq!(outcome(&mut sandbox, "redis.call('abort')", Version::Two), "limit: ABORT by the host");
    let units = sandbox.vm.as_ref().expect("it is kept").meter().units();
    assert!(units < 4_000, "{units}");
    assert_eq!(outcome(&mut sandbox, "return redis.call('ping')", Version::Two), "+PONG");
}

#[test]
fn a_script_stops_at_the_same_point_in_a_new_and_in_a_used_sandbox() {
    let script = Script::new("local s = ('x'):rep(1000) while true do redis.call('echo', s) end".into());
    let mut sandbox = patient();
    let counts = ["", "for _ = 1, 12345 do end"].map(|earlier| {
        let mut host = Commands::default();
        sandbox.run(&Script::new(earlier.into()), &[], &[], Version::Two, &mut host).unwrap();
        let error = sandbox.run(&script, &[], &[], Version::Two, &mut host).unwrap_err();
        assert!(error.contains("limit of 5 million instructions"), "{error}");
        host.count
    });
    assert_eq!(counts[0], counts[1]);
}

#[test]
fn a_run_with_a_page_miss_ends_early_only_if_it_calls_no_more_commands() {
    let mut sandbox = patient();
    let mut run = |source: &'static str, has_page_miss| {
        let mut host = Commands { has_page_miss, ..Commands::default() };
        sandbox.run(&Script::new(source.into()), &[], &[], Version::Two, &mut host)
    };
    let spin = "redis.call('ping') for _ = 1, 200000 do end return 1";
    assert!(run(spin, true).unwrap_err().contains("instructions"));
    let busy = "for _ = 1, 3 do for _ = 1, 70000 do end redis.call('ping') end return 1";
    assert_eq!(run(busy, true), Ok(Reply::Integer(1)));

    run("redis.call('ping')", true).unwrap();
    assert_eq!(run(spin, false), Ok(Reply::Integer(1)), "the next run has all its units");
}

#[test]
fn a_script_knows_its_digest_and_flags_and_compiles_without_running() {
    let script = Script::new("return 1+1".into());
    assert_eq!((script.sha(), script.source().len()), ("a27e7e8a43702b7046d4f6a7ccf5b60cef6b9bd9", 10));
    assert!(!script.is_read_only());
    assert!(Script::new("#!lua flags=allow-oom,no-writes\n".into()).is_read_only());

    let compile = |source: &'static str| Sandbox::default().compile(&Script::new(source.into()))?;
    assert_eq!(compile("while true do end"), Ok(()));
    assert_eq!(compile("#!lua").unwrap_err(), "ERR Invalid script shebang");
    for source in ["x x", "\x1bLuaQ"] {
        assert!(
            compile(source)
                .unwrap_err()
                .starts_with("ERR Error compiling script (new function): user_script:1:")
        );
    }
}

#[test]
fn bytecode_is_no_script() {
    let mut sandbox = Sandbox::default();
    let mut run =
        |source| sandbox.run(&Script::new(source), &[], &[], Version::Two, &mut Commands::default());
    let Ok(Reply::Bulk(bytecode)) = run("return string.dump(function() return 1 end)".into()) else {
        panic!()
    };
    assert!(matches!(run(bytecode), Ok(Reply::Error(error)) if error.starts_with("ERR Error compiling")));
}

/// A table has a script on one line, with `@@` for a line feed, and then `=>` and the reply in RESP, with a space for
/// each CR LF. A line that starts with `-- ` is a comment.
fn check(table: &'static str, version: Version) {
    let run = move || {
        let (mut sandbox, mut differences) = (patient(), String::new());
        let mut lines =
            table.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with("-- "));
        while let Some(source) = lines.next() {
            let expected = lines.next().and_then(|line| line.strip_prefix("=> ")).expect(source);
            let mut hasty = Sandbox { vm: None, cpu_time_max: Duration::from_millis(50) };
            let actual = outcome(
                if expected.ends_with("CPU time") { &mut hasty } else { &mut sandbox },
                source,
                version,
            );
            if actual != expected {
                writeln!(differences, "{source}\n  expected {expected}\n  but got  {actual:.300}").unwrap();
            }
        }
        differences
    };
    let differences = std::thread::Builder::new().stack_size(STACK_LEN).spawn(run).unwrap().join().unwrap();
    assert!(differences.is_empty(), "\n{differences}");
}

/// On a slow machine, the limit on CPU time must not come before the others.
fn patient() -> Sandbox {
    Sandbox { vm: None, cpu_time_max: Duration::from_secs(60) }
}

fn outcome(sandbox: &mut Sandbox, source: &str, version: Version) -> String {
    let script = Script::new(source.replace("@@", "\n").into());
    match sandbox.run(&script, &["k".into()], &["a".into(), "2".into()], version, &mut Commands::default()) {
        Ok(reply) => {
            let mut bytes = BytesMut::new();
            reply.encode(version, &mut bytes);
            let text = bytes.escape_ascii().to_string().replace(r"\r\n", " ").replace(script.sha(), "SHA");
            text.replace(r"\'", "'").replace("\\\"", "\"").trim_end().to_owned()
        }
        Err(error) => {
            let limit =
                ["instructions", "memory", "CPU time"].into_iter().find(|limit| error.contains(limit));
            format!("limit: {}", limit.unwrap_or(&error))
        }
    }
}
