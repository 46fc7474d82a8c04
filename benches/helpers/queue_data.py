"""Multiplies one job of any queue library into a backlog, and reads which jobs a database has.

The job's id is all that this knows of a library. A key with the id in its name belongs to the job, and each copy gets
one of its own. The other keys are shared: there each copy gets the elements that contain the id.
"""

import random
import re
from collections.abc import Iterator
from itertools import chain
from typing import Any, NamedTuple

from helpers.queue_libraries import Failure
from helpers.servers import Redis, Server

# A large transaction writes each page of a bundle once, and pipelines would write it many times.
FILL_TRANSACTION = 40_000
FILL_BATCH = 500
READ_BATCH = 5_000
SCORE_STEP = 0.001
# BullMQ's log of events is no part of the backlog, and DKVS trims it in other blocks than Redis.
EVENTS = b"bull:mails:events"
# BullMQ's worker pops this key once it is idle, unless its process ends first.
MARKER = b"bull:mails:marker"
WORD = re.compile(rb"[\w-]+")

# The arguments that add one element to a key, such as a score and a member.
Element = list[bytes]


class Key(NamedTuple):
    name: bytes
    kind: bytes
    elements: list[Element]
    ttl_ms: int


class Database(Redis):
    def __init__(self, server: Server, number: int, timeout: float) -> None:
        super().__init__(server)
        self.socket.settimeout(timeout)
        self.url = f"redis://{server.front_host}:{server.redis}/{number}"
        self.ask("SELECT", number)

    def ask(self, *words: bytes | str | int) -> Any:
        return self.send([encode([word if isinstance(word, bytes) else str(word).encode() for word in words])])[0]

    def send(self, commands: list[bytes]) -> list[Any]:
        self.socket.sendall(b"".join(commands))
        return [self.value() for _ in commands]

    def value(self) -> Any:
        kind = self.replies.peek(1)[:1]
        line = self.reply() or b""
        if kind in (b"", b"-"):
            raise Failure(line[1:].decode() or "the connection is closed")
        if kind == b"*":
            return [self.value() for _ in range(int(line[1:]))]
        return line if kind == b"$" else line[1:]

    def scan(self, *command: bytes) -> Iterator[bytes]:
        cursor = None
        while cursor != b"0":
            cursor, page = self.ask(*command, cursor or 0, "COUNT", READ_BATCH)
            yield from page

    def read(self, name: bytes) -> Key:
        kind = self.ask("TYPE", name)
        return Key(name, kind, list(self.elements(name, kind)), int(self.ask("PTTL", name)))

    def elements(self, name: bytes, kind: bytes) -> Iterator[Element]:
        match kind:
            case b"string":
                yield [self.ask("GET", name)]
            case b"list":
                for start in range(0, int(self.ask("LLEN", name)), READ_BATCH):
                    yield from ([item] for item in self.ask("LRANGE", name, start, start + READ_BATCH - 1))
            case b"set":
                yield from ([member] for member in set(self.scan(b"SSCAN", name)))
            case b"hash":
                words = self.scan(b"HSCAN", name)
                yield from ([field, value] for field, value in dict(zip(words, words)).items())
            case b"zset":
                words = self.scan(b"ZSCAN", name)
                yield from ([score, member] for member, score in dict(zip(words, words)).items())
            case b"stream":
                first = b"-"
                while entries := self.ask("XRANGE", name, first, "+", "COUNT", READ_BATCH):
                    yield from ([b"*", *fields] for _, fields in entries)
                    first = b"(" + entries[-1][0]


def encode(words: list[bytes]) -> bytes:
    return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%s\r\n" % (len(word), word) for word in words)


def write(key: Key) -> list[bytes]:
    if key.kind == b"stream":
        commands = [[b"XADD", key.name, *element] for element in key.elements]
    else:
        adds = {b"string": b"SET", b"list": b"RPUSH", b"set": b"SADD", b"hash": b"HSET", b"zset": b"ZADD"}
        commands = [[adds[key.kind], key.name, *chain.from_iterable(key.elements)]]
    if key.ttl_ms > 0:
        commands.append([b"PEXPIRE", key.name, b"%d" % key.ttl_ms])
    return [encode(command) for command in commands]


def parts(numbers: range, size: int) -> Iterator[range]:
    return (numbers[start : start + size] for start in range(0, len(numbers), size))


def is_bookkeeping(key: Key) -> bool:
    """Shared keys that expire are locks and heartbeats, which depend on the moment."""
    return key.name in (EVENTS, MARKER) or key.ttl_ms != -1


def similar_ids(job_id: bytes, count: int) -> list[bytes]:
    """Serial numbers or random digits, as long as the original. So they can replace it even in a pickle."""
    if job_id.isdigit():
        return [b"%d" % number for number in range(int(job_id) - count, int(job_id))]
    draw = random.Random(0)
    parts = job_id.split(b"-")
    return [b"-".join(draw.randbytes(len(part) // 2).hex().encode() for part in parts) for _ in range(count)]


class Backlog:
    """Copies of the only job in a database."""

    def __init__(self, original: Database, job_id: bytes, count: int) -> None:
        self.job_id = job_id
        self.ids = similar_ids(job_id, count)
        self.own_keys: list[Key] = []
        self.shared_keys: list[Key] = []
        self.other_keys: list[Key] = []
        for key in map(original.read, set(original.scan(b"SCAN"))):
            if job_id in key.name:
                self.own_keys.append(key)
            elif is_bookkeeping(key):
                continue
            # Laravel has a list with a constant for each job, and Bull a counter that equals the id.
            elif key.kind == b"list" or (key.kind != b"string" and job_id in b" ".join(chain(*key.elements))):
                self.shared_keys.append(key)
            else:
                self.other_keys.append(key)

    def fill(self, database: Database) -> None:
        database.ask("FLUSHDB")
        database.send([command for key in self.other_keys for command in write(key)])
        for numbers in parts(range(len(self.ids)), FILL_TRANSACTION):
            database.ask("MULTI")
            for batch in parts(numbers, FILL_BATCH):
                database.send(self.commands(batch))
            database.ask("EXEC")

    def commands(self, numbers: range) -> list[bytes]:
        own = [command for key in self.own_keys for command in write(key)]
        commands = [command.replace(self.job_id, self.ids[number]) for number in numbers for command in own]
        for key in self.shared_keys:
            elements = [self.copy(key.kind, element, number) for number in numbers for element in key.elements]
            commands += write(key._replace(elements=elements))
        return commands

    def copy(self, kind: bytes, element: Element, number: int) -> Element:
        words = [word.replace(self.job_id, self.ids[number]) for word in element]
        if kind == b"zset":
            # Scores are times, and the copies lie before the original.
            words[0] = b"%r" % (float(element[0]) - SCORE_STEP * (len(self.ids) - number))
        return words

    def remains(self, database: Database) -> dict[bytes, list[bytes]]:
        """The names of all keys, and for each shared one the ids in it. The rest has times, which differ."""
        ids = set(self.ids)
        found: dict[bytes, list[bytes]] = {}
        for name in database.scan(b"SCAN"):
            if ids.intersection(WORD.findall(name)):
                found[name] = []
            elif not is_bookkeeping(key := database.read(name)):
                words = WORD.findall(b" ".join(chain.from_iterable(key.elements)))
                found[name] = sorted(word for word in words if word in ids)
        return found
