//! A Lua script in the sandbox, with the real `redis.call` on one key.
//!
//! A line that begins with `~` begins the next part of the input. The first part is the script, and the others are its
//! arguments. Few changes of a script still compile, so a script of one byte stands for one of [`DRIVERS`].

use std::sync::{LazyLock, Mutex, mpsc};
use std::thread;

use bytes::{Bytes, BytesMut};
use dkvs_commands::{Collection, Slot};
use dkvs_core::register::Kind;
use dkvs_proto::page::Descriptor;
use dkvs_redis::testing::{STACK_LEN, run_script};
use dkvs_resp::{Reply, Version};

/// Scripts that give their arguments to a library. `0` chooses the first.
const DRIVERS: [&str; 8] = [
    "local value = cjson.decode(ARGV[1]) return {cjson.encode(value), cmsgpack.pack(value), value}",
    "local values = {select(2, pcall(cmsgpack.unpack, ARGV[1]))} \
     pcall(cmsgpack.unpack_one, ARGV[1], ARGV[3]) pcall(cmsgpack.unpack_limit, unpack(ARGV)) \
     return {cmsgpack.pack(unpack(values)), pcall(cjson.encode, values), values}",
    "pcall(struct.size, ARGV[1]) pcall(struct.pack, unpack(ARGV)) \
     return struct.pack(ARGV[1], struct.unpack(unpack(ARGV)))",
    "local text, pattern, other, n = unpack(ARGV) \
     pcall(string.find, text, pattern, n) pcall(string.find, text, pattern, n, true) \
     pcall(string.match, text, pattern, n) pcall(string.gsub, text, pattern, other) \
     pcall(string.gsub, text, pattern, {a = other}, n) pcall(string.gsub, text, pattern, string.upper) \
     for _ in text:gmatch(pattern) do end",
    "return string.format(unpack(ARGV))",
    "local all = {string.sub, string.byte, string.rep, string.char, tonumber, select, math.random, math.randomseed, \
     bit.tohex, bit.rol, bit.arshift, bit.bxor, redis.log, redis.setresp, redis.sha1hex, cjson.encode_max_depth} \
     for _, f in ipairs(all) do pcall(f, unpack(ARGV)) pcall(f, unpack(ARGV, 2)) end \
     for _, f in ipairs({unpack, table.concat, table.insert, table.remove}) do \
     pcall(f, {1, 2}, unpack(ARGV)) pcall(f, {1, 2}, unpack(ARGV, 2)) end",
    // A line leaves out its key. Another key would end the VM, and a new one takes long to build.
    "local replies = {} for i, line in ipairs(ARGV) do \
     local words = {} for word in line:gmatch('[^ ]+') do words[#words + 1] = word end \
     redis.setresp(2 + i % 2) replies[i] = redis.pcall(words[1], KEYS[1], unpack(words, 2)) end return replies",
    "return redis.call(unpack(ARGV))",
];

/// Fails if an earlier script has left anything behind.
const NEXT: &str = "return cjson.encode({1 / 3, #ARGV, ('a'):upper(), type(redis.call('get', KEYS[1]))})";
const NEXT_REPLY: &str = r#"[0.33333333333333,0,"A","boolean"]"#;

const KEY: Bytes = Bytes::from_static(b"k");
const NOW: u64 = 1_700_000_000_000;

type Input = (Vec<Bytes>, mpsc::Sender<()>);

/// Scripts need a longer stack than that of the main thread. As in a server, all share one sandbox.
static WORKER: LazyLock<Mutex<mpsc::Sender<Input>>> = LazyLock::new(|| {
    let (sender, inputs) = mpsc::channel::<Input>();
    let work = move || {
        for (parts, done) in inputs {
            run(parts);
            done.send(()).expect("the caller waits");
        }
    };
    thread::Builder::new().stack_size(STACK_LEN).spawn(work).expect("a thread starts");
    Mutex::new(sender)
});

fn run(mut parts: Vec<Bytes>) {
    let mut source = parts.remove(0);
    if let [byte] = source[..] {
        source = DRIVERS[usize::from(byte) % DRIVERS.len()].into();
    }
    let mut slot = Slot::new(None, NOW);
    let (Ok(reply) | Err(reply)) = run_script(source, &KEY, parts, &mut slot);
    for version in [Version::Two, Version::Three] {
        reply.encode(version, &mut BytesMut::new());
    }
    assert!(slot.is_changed || slot.value.is_none(), "a change is reported");
    if let Some(value) =
        slot.value.filter(|value| value.kind != Kind::STRING && Descriptor::of(value).is_none())
    {
        assert!(Collection::decode(value.kind, &value.bytes).is_some(), "a collection is well-formed");
    }
    let next = run_script(NEXT.into(), &KEY, Vec::new(), &mut Slot::new(None, NOW));
    assert_eq!(next, Ok(Reply::text(NEXT_REPLY)), "a script leaves nothing behind");
}

fn parts(mut bytes: &[u8]) -> Vec<Bytes> {
    let mut parts = Vec::new();
    while let Some(end) = bytes.windows(2).position(|pair| pair == b"\n~") {
        parts.push(Bytes::copy_from_slice(&bytes[..end]));
        bytes = &bytes[end + 2..];
    }
    parts.push(Bytes::copy_from_slice(bytes));
    parts
}

pub(super) fn check(bytes: &[u8]) {
    let (done, is_done) = mpsc::channel();
    WORKER.lock().expect("a panic ends the process").send((parts(bytes), done)).expect("the worker lives");
    is_done.recv().expect("the worker does not panic");
}
