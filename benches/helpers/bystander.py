"""A client that increments counters of its own, to show whether other work holds it up."""

import contextlib
import itertools
import multiprocessing
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from multiprocessing.connection import Connection

from helpers.servers import REGISTERS, Redis, Server

# With so many, each of three servers very likely proposes for some.
COUNTERS = 24
PAUSE_SECONDS = 0.002


@dataclass
class Latencies:
    """One INCR is under way at a time. So a stall counts only once, and may show only in the maximum."""

    ms: list[float] = field(default_factory=list)
    failures: int = 0

    def p99(self) -> float:
        return sorted(self.ms)[len(self.ms) * 99 // 100]


@contextlib.contextmanager
def bystander(server: Server) -> Iterator[Callable[[], Latencies]]:
    """Yields a function that returns the latencies since its last call, at least one."""
    # A thread would also measure its waits for the interpreter's lock.
    context = multiprocessing.get_context("fork")
    ours, theirs = context.Pipe()
    process = context.Process(target=increment, args=(server, theirs))
    process.start()
    theirs.close()

    def take() -> Latencies:
        ours.send(None)
        latencies: Latencies = ours.recv()
        return latencies

    try:
        yield take
    finally:
        process.kill()
        process.join()


def increment(server: Server, parent: Connection) -> None:
    redis = Redis(server, REGISTERS)
    latencies = Latencies()
    for number in itertools.cycle(range(COUNTERS)):
        began = time.monotonic()
        (reply,) = redis([b"INCR", b"counter%d" % number])
        latencies.ms.append(1000 * (time.monotonic() - began))
        if not reply or not reply.startswith(b":"):
            latencies.failures += 1
        if parent.poll(PAUSE_SECONDS):
            parent.recv()
            parent.send(latencies)
            latencies = Latencies()
