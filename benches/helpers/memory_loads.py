"""What clients and background work can do to the memory of a server, for benches/containers.

A load fails if a request within the documented limits does. Where a server may refuse, it counts the refusals.
"""

import contextlib
import os
import shutil
import socket
import subprocess
import tempfile
import time
import urllib.error
import urllib.request
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import NamedTuple

from helpers.servers import MIB, QUORUM_KEYS, REGISTERS, Redis, Server

LONG_VALUE = os.urandom(8 * MIB)
LONG_KEYS = [b"long:%d" % number for number in range(8)]
DATABASES = (QUORUM_KEYS, REGISTERS, 16)
ELEMENTS = 300_000
ELEMENT_LEN = 400
JOBS = 300_000
PAGE = LONG_VALUE[:900_000]
PAGES = 800
# Enough to give all pages their expiry.
EXPIRY_S = 30
CLIENT_BYTES_MAX = 300 * MIB
PATIENCE_S = 900
# The exit status of dkvs-client after "overloaded".
UNAVAILABLE = 3

HOG = b"local all = {} for i = 1, 1e6 do all[i] = string.rep('x', 1e5) .. i end"
GREEDY = b"local all = {} for i = 1, 200 do all[i] = redis.call('GET', KEYS[1]) .. i end"
ADD_JOBS = b"""for id = ARGV[1], ARGV[1] + 999 do
    redis.call('HSET', 'job:' .. id, 'data', ARGV[2]) redis.call('ZADD', KEYS[1], id, id) end return 1"""
REMOVE_JOBS = b"""local ids = redis.call('ZRANGE', KEYS[1], 0, -1)
    for _, id in ipairs(ids) do redis.call('DEL', 'job:' .. id) end redis.call('DEL', KEYS[1]) return #ids"""


class Target(NamedTuple):
    servers: list[Server]
    programs: Path
    limit: int
    # Starts a stopped server again, in its cgroup.
    start: Callable[[Server], None]

    def connect(self, database: int = QUORUM_KEYS) -> Redis:
        redis = Redis(self.servers[0], database)
        redis.socket.settimeout(PATIENCE_S)
        return redis

    def client(self, *arguments: str) -> None:
        """Runs dkvs-client, which has to succeed within the memory that the manual promises for a backup."""
        address = f"127.0.0.1:{self.servers[0].port}"
        command = [str(self.programs / "dkvs-client"), "--connect", address, "--timeout", "60s", *arguments]
        # GNU time reports on the client alone. The kernel's figure for a child of this process begins at our own size.
        with tempfile.NamedTemporaryFile("r") as peak_kib:
            subprocess.run(["time", "-qf%M", "-o", peak_kib.name, *command], stdout=subprocess.DEVNULL, check=True)
            peak = int(peak_kib.read()) << 10
        if arguments[0] in ("backup", "verify") and peak > CLIENT_BYTES_MAX:
            raise RuntimeError(f"{arguments[0]} has taken {peak // MIB} MiB")


def is_error(reply: bytes | None) -> bool:
    # A long value may begin with any byte.
    return reply is not None and len(reply) < 1_000 and reply.startswith(b"-")


def require(redis: Redis, *commands: list[bytes]) -> list[bytes | None]:
    replies = redis(*commands)
    for command, reply in zip(commands, replies, strict=True):
        if is_error(reply):
            raise RuntimeError(f"{command[0].decode()} has failed: {reply!r}")
    return replies


def refusals(redis: Redis, command: list[bytes]) -> int:
    """Sends a command that a small server may refuse, and reads its whole reply."""
    return is_error(redis.first_item(redis(command)[0]))


def insist(redis: Redis, command: list[bytes], expected: bytes) -> int:
    """Repeats a command while other clients take the memory for replies. Returns how often it was refused."""
    deadline = time.monotonic() + PATIENCE_S
    refused = 0
    while (reply := redis(command)[0]) != expected:
        if not (reply or b"").startswith(b"-OOM replies") or time.monotonic() > deadline:
            raise RuntimeError(f"{command[0].decode()} has got {reply!r}")
        refused += 1
        time.sleep(0.1)
    return refused


def at_once(clients: int, work: Callable[[int], int]) -> int:
    with ThreadPoolExecutor(clients) as pool:
        return sum(pool.map(work, range(clients)))


def wait_until(what: str, is_done: Callable[[], bool]) -> None:
    deadline = time.monotonic() + PATIENCE_S
    while not is_done():
        if time.monotonic() > deadline:
            raise RuntimeError(f"{what} has not happened in {PATIENCE_S} s")
        time.sleep(1)


def prepare(target: Target) -> int:
    """long strings and large collections are written"""
    for database in DATABASES:
        require(target.connect(database), *([b"SET", key, LONG_VALUE] for key in LONG_KEYS))
    register = target.connect(REGISTERS)
    bundle = target.connect(17)
    for start in range(0, ELEMENTS, 1_000):
        names = [b"%06d" % number for number in range(start, start + 1_000)]
        elements = [name.ljust(ELEMENT_LEN, b".") for name in names]
        pairs = [word for pair in zip(names, elements, strict=True) for word in pair]
        require(register, [b"HSET", b"hash", *pairs], [b"RPUSH", b"list", *elements])
        require(bundle, [b"SADD", b"set", *elements])
    return 0


def long_values(target: Target) -> int:
    """48 clients write and read values of 8 MiB"""

    def work(number: int) -> int:
        redis = target.connect(DATABASES[number % len(DATABASES)])
        key = LONG_KEYS[number % len(LONG_KEYS)]
        return refusals(redis, [b"SET", key, LONG_VALUE]) + refusals(redis, [b"GET", key])

    return at_once(48, work)


def slow_readers(target: Target) -> int:
    """90 clients ask for such values, and read nothing"""
    clients = [target.connect(DATABASES[number % len(DATABASES)]) for number in range(90)]
    for redis in clients:
        redis.socket.sendall(b"".join(b"GET %s\r\n" % key for key in LONG_KEYS))
    time.sleep(10)
    return 0


def long_replies(target: Target) -> int:
    """24 clients read, search and copy collections of 120 MB"""
    scattered = [b"%06d" % number for number in range(0, ELEMENTS, 15)]
    commands = [
        (QUORUM_KEYS, [b"MGET", *LONG_KEYS]),
        (16, [b"MGET", *LONG_KEYS]),
        (REGISTERS, [b"HGETALL", b"hash"]),
        (REGISTERS, [b"HMGET", b"hash", *scattered]),
        (REGISTERS, [b"LRANGE", b"list", b"0", b"25000"]),
        (REGISTERS, [b"LREM", b"list", b"0", b"absent"]),
        (17, [b"SUNIONSTORE", b"copy", b"set"]),
        (17, [b"SORT", b"set", b"ALPHA", b"LIMIT", b"0", b"1"]),
    ]

    def work(number: int) -> int:
        database, command = commands[number % len(commands)]
        return refusals(target.connect(database), command)

    return at_once(24, work)


def scripts(target: Target) -> int:
    """32 scripts take all memory that they get"""

    def work(number: int) -> int:
        script = GREEDY if number % 4 == 0 else HOG
        return refusals(target.connect(REGISTERS), [b"EVAL", script, b"1", LONG_KEYS[number // 4]])

    return at_once(32, work)


def backlog(target: Target) -> int:
    """one script removes 300,000 jobs"""
    redis = target.connect(18)
    additions = ([b"EVAL", ADD_JOBS, b"1", b"jobs", b"%d" % start, b"x" * 200] for start in range(0, JOBS, 1_000))
    refused = sum(insist(redis, addition, b":1") for addition in additions)
    return refused + insist(redis, [b"EVAL", REMOVE_JOBS, b"1", b"jobs"], b":%d" % JOBS)


def waiting_clients(target: Target) -> int:
    """400 clients block, and 50 subscribers read nothing"""
    with contextlib.ExitStack() as stack:
        for number in range(450):
            connection = stack.enter_context(socket.create_connection(("127.0.0.1", target.servers[0].redis)))
            queues = b" ".join(b"queue:%d:%d" % (number, queue) for queue in range(20))
            pop = b"SELECT %d\r\nBLPOP %s 0" % (REGISTERS, queues)
            request = b"SUBSCRIBE news:%d" % number if number < 50 else pop
            connection.sendall(request + b"\r\n")
        redis = Redis(target.servers[-1])
        message = LONG_VALUE[:MIB]
        return sum(refusals(redis, [b"PUBLISH", b"news:%d" % (number % 50), message]) for number in range(1_000))


def http_values(target: Target) -> int:
    """32 HTTP clients write and read values of 8 MiB"""

    def work(number: int) -> int:
        url = f"http://127.0.0.1:{target.servers[0].http}/v2/keys/{LONG_KEYS[number % len(LONG_KEYS)].decode()}"
        request = urllib.request.Request(f"{url}?overwrite", LONG_VALUE, method="PUT") if number % 2 else url
        try:
            with urllib.request.urlopen(request, timeout=PATIENCE_S) as answer:
                answer.read()
        except urllib.error.URLError:
            return 1
        return 0

    return at_once(32, work)


def native_clients(target: Target) -> int:
    """4 native clients write and read values of 1 MB"""
    refused = 0
    for workload in ("put", "get"):
        flags = f"--workload {workload} --clients 4 --outstanding 16 --keys 200 --value-size 1000000"
        try:
            target.client("bench", *flags.split())
        except subprocess.CalledProcessError as error:
            if error.returncode != UNAVAILABLE:
                raise
            refused += 1
    return refused


def deleted_keys(target: Target) -> int:
    """keys with long names are deleted or expire, until tombstone GC runs"""
    redis = target.connect()
    reaped = target.servers[0].metric("reaped_total")
    for _ in range(min(target.limit, 1024 * MIB) // (50 * 16_000)):
        keys = [os.urandom(8_000).hex().encode() for _ in range(50)]
        require(redis, *([b"SET", key, b"v", b"PX", b"2000"] for key in keys), [b"DEL", *keys[:25]])
    wait_until("tombstone GC", lambda: target.servers[0].metric("reaped_total") > reaped)
    return 0


def long_siblings(target: Target) -> int:
    """6 clients each put 7 siblings of 8 MiB, and 60 add short ones"""

    def put(value: bytes, number: int) -> int:
        return is_error(target.connect()([b"DKVS.PUT", b"document:%d" % (number % 6), b"", value])[0])

    refused = sum(at_once(6, partial(put, LONG_VALUE)) for _ in range(7))
    return refused + at_once(60, partial(put, b"short"))


def write_pages(target: Target, database: int) -> Redis:
    """Fills a database with one and a half times a small server's memory."""
    redis = target.connect(database)
    for number in range(PAGES):
        require(redis, [b"SET", b"page:%d" % number, PAGE])
    return redis


def expired_pages(target: Target) -> int:
    """800 registers of 900 kB expire at one moment"""
    server = target.servers[0]
    registers = server.metric("registers")
    redis = write_pages(target, REGISTERS + 1)
    moment = b"%d" % (time.time() + EXPIRY_S)
    for number in range(PAGES):
        require(redis, [b"EXPIREAT", b"page:%d" % number, moment])
    wait_until("the expiry", lambda: server.metric("registers") <= registers)
    return 0


def flushed_pages(target: Target) -> int:
    """`FLUSHDB` deletes as many registers, and then as many quorum keys"""
    for database in (REGISTERS + 2, QUORUM_KEYS):
        require(write_pages(target, database), [b"FLUSHDB"])
    return 0


def backup(target: Target) -> int:
    """a backup with five strings of 64 MiB, and its `verify`, by a client within 300 MiB"""
    redis = target.connect(19)
    for number in range(5):
        for _ in range(8):
            require(redis, [b"APPEND", b"model:%d" % number, LONG_VALUE])
    file = target.servers[0].directory / "backup"
    target.client("backup", str(file))
    target.client("verify", str(file))
    file.unlink()
    return 0


def recovery(target: Target) -> int:
    """a crash; in a cluster also hinted handoff, and a refill"""
    server = target.servers[-1]
    server.kill()
    if len(target.servers) > 2:
        long_values(target)
        target.start(server)
        target.client("status", "--wait", f"{PATIENCE_S}s")
        server.kill()
        shutil.rmtree(server.data)
    target.start(server)
    target.client("status", "--wait", f"{PATIENCE_S}s")
    return 0


SIMULTANEOUS = [
    long_values,
    slow_readers,
    long_replies,
    scripts,
    backlog,
    waiting_clients,
    http_values,
    native_clients,
    long_siblings,
    deleted_keys,
]


def everything(target: Target) -> int:
    """all of these loads at once"""
    return at_once(len(SIMULTANEOUS), lambda number: SIMULTANEOUS[number](target))


LOADS = [*SIMULTANEOUS, everything, expired_pages, backup, recovery, flushed_pages]
