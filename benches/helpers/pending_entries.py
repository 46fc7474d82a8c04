"""The CPU time of the commands of a consumer group, by the number of its pending entries."""

import random
import sys
import time
from collections import defaultdict
from collections.abc import Iterator
from typing import NamedTuple

from helpers.bundles import SWEEP_SECONDS, cpu_after_sweeps, cpu_now, send
from helpers.servers import Redis, Server, header, row

FILL_BATCH = 100
CONSUMERS = 10


class Trial(NamedTuple):
    """`reply` is how each reply must begin."""

    name: str
    reply: bytes
    commands: list[str]


class Group:
    """A stream with one group. Between rounds, all its entries are delivered, and `size` of them are pending."""

    def __init__(self, redis: Redis, size: int) -> None:
        self.redis = redis
        self.key = f"stream:{size}"
        self.last_id = 0
        self.pending: list[int] = []
        send(redis, [f"XGROUP CREATE {self.key} workers 0 MKSTREAM"])
        for batch, start in enumerate(range(0, size, FILL_BATCH)):
            self.add(min(FILL_BATCH, size - start))
            ask(redis, f"XREADGROUP GROUP workers consumer-{batch % CONSUMERS} STREAMS {self.key} >", b"*1")

    def add(self, count: int) -> None:
        ids = range(self.last_id + 1, self.last_id + count + 1)
        send(self.redis, (f"XADD {self.key} {number}-0 job {number:012}" for number in ids))
        self.pending += ids
        self.last_id += count

    def round(self, requests: int, turnover: int) -> Iterator[Trial]:
        """Commands name random entries. The round ends by delivering and acknowledging `turnover` entries."""

        def draw(template: str, count: int = requests) -> list[str]:
            return [
                template.format(key=self.key, id=number, consumer=f"consumer-{random.randrange(CONSUMERS)}")
                for number in random.choices(self.pending, k=count)
            ]

        yield Trial("`XPENDING`, the summary", b"*4", draw("XPENDING {key} workers"))
        yield Trial("`XPENDING`, 10 entries", b"*", draw("XPENDING {key} workers {id} + 10"))
        yield Trial("`XPENDING`, 10 of one consumer", b"*", draw("XPENDING {key} workers - + 10 {consumer}"))
        yield Trial("`XCLAIM`", b"*1", draw("XCLAIM {key} workers {consumer} 0 {id}"))
        yield Trial("`XAUTOCLAIM`, 10 entries", b"*3", draw("XAUTOCLAIM {key} workers {consumer} 0 {id} COUNT 10"))
        self.add(turnover)
        time.sleep(SWEEP_SECONDS)
        read = "XREADGROUP GROUP workers {consumer} COUNT 1 STREAMS {key} >"
        yield Trial("`XREADGROUP`", b"*1", draw(read, turnover))
        random.shuffle(self.pending)
        yield Trial("`XACK`", b":1", [f"XACK {self.key} workers {self.pending.pop()}" for _ in range(turnover)])


def compare_sizes(servers: list[Server], database: int, rounds: int, requests: int, few: int, many: int) -> None:
    redis = Redis(servers[0])
    send(redis, [f"SELECT {database}"])
    # What idle servers use would add the same to both sizes, and so flatter the ratio.
    cpu_before = cpu_after_sweeps(servers)
    idle_load = (cpu_after_sweeps(servers) - cpu_before) / SWEEP_SECONDS
    groups = [Group(redis, few), Group(redis, many)]
    time.sleep(SWEEP_SECONDS)
    means: defaultdict[str, list[float]] = defaultdict(lambda: [0.0, 0.0])
    for _ in range(rounds):
        for column, group in enumerate(groups):
            for trial in group.round(requests, turnover=min(requests, (few + 1) // 2)):
                means[trial.name][column] += cpu_microseconds(servers, redis, trial, idle_load) / rounds
    header("command", f"{few:,} pending, CPU µs", f"{many:,} pending, CPU µs", "ratio")
    for name, (small, large) in means.items():
        row(name, f"{small:,.0f}", f"{large:,.0f}", large / small if small > 0 else "unknown")


def cpu_microseconds(servers: list[Server], redis: Redis, trial: Trial, idle_load: float) -> float:
    began = time.monotonic()
    cpu_before = cpu_now(servers)
    for command in trial.commands:
        ask(redis, command, trial.reply)
    cpu_after = cpu_now(servers) if trial.commands[0].startswith("XPENDING") else cpu_after_sweeps(servers)
    return 1e6 * (cpu_after - cpu_before - idle_load * (time.monotonic() - began)) / len(trial.commands)


def ask(redis: Redis, command: str, expected: bytes) -> None:
    (reply,) = redis(command.encode().split())
    if not reply or not reply.startswith(expected):
        sys.exit(f"{command} has answered {reply!r}")
    redis.first_item(reply)
