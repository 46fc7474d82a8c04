"""A client that goes on with its requests beside a long job."""

import random
import statistics
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

from helpers.servers import Redis, Server

# It makes this many requests a second: GETs of the data, and SETs of keys of its own.
PROBE_RATE = 200
PROBE_KEYS = 100
PROBE_VALUE = random.Random(0).randbytes(100)


@dataclass
class Probed:
    """What a job has taken, and what the client has seen meanwhile."""

    seconds: float
    get_p99_ms: float
    set_p99_ms: float


@dataclass
class Probe:
    """Reads the keys that redis-benchmark asks for."""

    server: Server
    keys: int
    database: int
    failed: int = 0
    is_running: bool = False

    def beside(self, job: Callable[[], object]) -> Probed:
        self.is_running = True
        with ThreadPoolExecutor(2) as pool:
            gets, sets = (pool.submit(self.p99_ms, command) for command in (b"GET", b"SET"))
            start = time.monotonic()
            try:
                job()
            finally:
                self.is_running = False
            seconds = time.monotonic() - start
        return Probed(seconds, gets.result(), sets.result())

    def p99_ms(self, command: bytes) -> float:
        """A latency counts from the moment at which its request was due."""
        redis = Redis(self.server, self.database)
        latencies: list[float] = []
        due = time.monotonic()
        while self.is_running or len(latencies) < 100:
            due += 2 / PROBE_RATE
            time.sleep(max(0, due - time.monotonic()))
            number = random.randrange(self.keys)
            own = [b"probe:%d" % (number % PROBE_KEYS), PROBE_VALUE]
            (reply,) = redis([command, b"key:%012d" % number] if command == b"GET" else [command, *own])
            latencies.append(time.monotonic() - due)
            if reply and reply.startswith(b"-"):
                self.failed += 1
                print("failed:", reply, file=sys.stderr)
        return statistics.quantiles(latencies, n=100, method="inclusive")[98] * 1e3
