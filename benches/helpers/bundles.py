"""Three servers for work in bundles, and the CPU time that they take."""

import contextlib
import sys
import time
from collections.abc import Iterable, Iterator
from pathlib import Path

from helpers.servers import Redis, Server, cluster

SETTINGS = "redis_flush = true\n"
SWEEP_SECONDS = 4


@contextlib.contextmanager
def bundle_cluster(programs: Path, first_redis_port: int | None = None) -> Iterator[list[Server]]:
    with cluster(3, programs, SETTINGS, first_redis_port) as servers:
        # The first write waits until the servers can vote, which no measurement should include.
        for server in servers:
            send(Redis(server), ["SET ready yes", "DEL ready"])
        yield servers


def cpu_after_sweeps(servers: list[Server]) -> float:
    """The servers' CPU seconds so far. Deleting replaced pages is a part of a write's cost, so it waits for that."""
    time.sleep(SWEEP_SECONDS)
    return cpu_now(servers)


def cpu_now(servers: list[Server]) -> float:
    return sum(server.cpu_seconds() for server in servers)


def send(redis: Redis, commands: Iterable[str]) -> None:
    for reply in redis(*(command.encode().split() for command in commands)):
        if reply == b"" or (reply and reply.startswith(b"-")):
            sys.exit(f"a command has failed: {reply.decode() or 'the connection is closed'}")
