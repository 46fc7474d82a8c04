"""Two datacenters of three real servers, each in a network namespace."""

import contextlib
import json
import random
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

from .servers import QUORUM_KEYS, Redis, Server
from .wide_area import Link

ROUND_TRIP_S = 0.08
NAMES = ("eu", "us")
VALUE_LEN = 1_000
SETTINGS = 'insecure = true\ntls = "off"\n'


def value(key: bytes, version: int = 0) -> bytes:
    return random.Random(b"%s/%d" % (key, version)).randbytes(VALUE_LEN)


def require(holds: bool, what: object) -> None:
    if not holds:
        sys.exit(f"failed: {what}")


class Cluster:
    """Three servers on each side of a link. Those that `listed` leaves out start alone."""

    def __init__(self, programs: Path, directory: Path, listed: int, settings: str) -> None:
        self.programs, self.link = programs, Link(ROUND_TRIP_S)
        homes = [directory / name for name in NAMES]
        self.sides = [[Server(home, site.address) for _ in range(3)] for home, site in zip(homes, self.link.sites)]
        lines = [f"{it.host} {it.port} 64 {name}/\n" for name, side in zip(NAMES[:listed], self.sides) for it in side]
        for side, home in enumerate(homes):
            home.mkdir()
            if side < listed:
                (home / "servers.txt").write_text("".join(lines))
            with self.link.sites[side].inside():
                for server in self.sides[side]:
                    server.start(programs, SETTINGS + settings)

    def connect(self, side: int, number: int = 0) -> Redis:
        with self.link.sites[side].inside():
            self.sides[side][number].wait_until_ready()
            return Redis(self.sides[side][number], QUORUM_KEYS)

    def command(self, *words: str) -> str:
        first = self.sides[0][0]
        command = [str(self.programs / "dkvs-client"), "--connect", f"{first.host}:{first.port}", *words]
        with self.link.sites[0].inside():
            return subprocess.run(command, capture_output=True, text=True, check=False).stdout

    def total(self, metric: str) -> float:
        total = 0.0
        for site, side in zip(self.link.sites, self.sides):
            with site.inside():
                total += sum(server.metric(metric) for server in side)
        return total

    def memory_mib(self) -> float:
        """Of the largest server, without the pages of files."""
        return max(server.counter("status", "RssAnon") for side in self.sides for server in side) / 1024

    def wait_until_level(self) -> None:
        """Waits until no hint is left, and no datacenter lags."""
        start = time.monotonic()
        while self.total("hint_bytes") + self.total("datacenter_lag_seconds") > 0:
            require(time.monotonic() < start + 900, "the datacenters do not catch up")
            time.sleep(0.2)

    def load(self, side: int, keys: list[bytes], version: int = 0) -> None:
        redis = self.connect(side)
        for start in range(0, len(keys), 50):
            replies = redis(*([b"SET", key, value(key, version)] for key in keys[start : start + 50]))
            require(set(replies) == {b"+OK"}, set(replies))

    def check(self, side: int, versions: dict[bytes, int]) -> None:
        redis, keys = self.connect(side), list(versions)
        for start in range(0, len(keys), 200):
            some = keys[start : start + 200]
            for key, reply in zip(some, redis(*([b"GET", key] for key in some))):
                require(reply == value(key, versions[key]), f"{NAMES[side]} lacks {key!r}")


@contextlib.contextmanager
def cluster(programs: Path, listed: int = 2, settings: str = "") -> Iterator[Cluster]:
    with tempfile.TemporaryDirectory(prefix="dkvs-bench-") as directory, contextlib.ExitStack() as stack:
        started = Cluster(programs, Path(directory), listed, settings)
        stack.callback(started.link.carrier.kill)
        for side, servers in enumerate(started.sides):
            for number, server in enumerate(servers):
                stack.callback(server.kill)
                started.connect(side, number)
        while not json.loads(started.command("cluster", "status", "--json") or "{}").get("epoch"):
            time.sleep(0.2)
        yield started
