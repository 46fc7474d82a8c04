"""Measures how fast three servers move all their data, beside one Kvrocks and a plain copy of one server's files."""

import json
import os
import random
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from helpers.probe import Probe, Probed
from helpers.redis_peers import kvrocks_cluster, running
from helpers.servers import MIB, QUORUM_KEYS, REGISTERS, Redis, Server, cluster, cpu_seconds, header, row

SHORT_LEN = 100
CONNECTIONS = 8
PIPELINE_LEN = 32 << 10
CALM_SECONDS = 5


@dataclass(frozen=True)
class Shape:
    """A kind of data. With longer values there are fewer keys, so that the values have the same bytes together."""

    database: int
    value_len: int
    # The metric that counts such keys.
    metric: str


SHAPES = {
    "keys": Shape(QUORUM_KEYS, SHORT_LEN, "keys"),
    "registers": Shape(REGISTERS, SHORT_LEN, "registers"),
    "medium-keys": Shape(QUORUM_KEYS, 1_000, "keys"),
    "long-keys": Shape(QUORUM_KEYS, 10_000, "keys"),
    "long-registers": Shape(REGISTERS, 10_000, "registers"),
}


def settle(servers: list[Server]) -> None:
    """Waits for flushes and compactions."""
    while cpu_seconds(servers, lambda: time.sleep(0.25)) > 0.035:
        pass


def wait_until(holds: Callable[[], bool], pause: float = 1) -> None:
    while not holds():
        time.sleep(pause)


def client(server: Server, programs: Path, *words: str) -> subprocess.CompletedProcess[bytes]:
    command = [str(programs / "dkvs-client"), "--connect", f"127.0.0.1:{server.port}", *words]
    return subprocess.run(command, cwd=server.directory, capture_output=True, check=False)


def status_of(server: Server, asked: Server, programs: Path) -> dict[str, Any]:
    servers = json.loads(client(asked, programs, "status", "--json").stdout).get("servers", [])
    return next((other for other in servers if other["server"].endswith(str(server.port))), {})


def seconds_of(job: Callable[[], object]) -> float:
    start = time.monotonic()
    job()
    return time.monotonic() - start


def fill(server: Server, database: int, keys: int, value_len: int) -> None:
    """Gives each key a random value of its own, which no compression shortens. None begins like an error."""

    def write(connection: int) -> None:
        redis = Redis(server, database)
        values = random.Random(connection)
        share = range(connection, keys, CONNECTIONS)
        at_once = PIPELINE_LEN // value_len
        for first in range(0, len(share), at_once):
            numbers = share[first : first + at_once]
            command = b"*3\r\n$3\r\nSET\r\n$16\r\nkey:%012d\r\n$%d\r\nv%s\r\n"
            redis.socket.sendall(b"".join([command % (n, value_len, values.randbytes(value_len - 1)) for n in numbers]))
            if failure := redis.replies.read(5 * len(numbers)).replace(b"+OK\r\n", b""):
                sys.exit(f"a SET has failed: {failure!r:.200}")

    # No `with`: after an interrupt it would wait for all keys. The threads end with the servers.
    list(ThreadPoolExecutor(CONNECTIONS).map(write, range(CONNECTIONS)))


def copy_files(source: Path, target: Path) -> None:
    shutil.copytree(source, target, ignore=shutil.ignore_patterns("*.sock"))
    os.sync()


def kvrocks_seconds(keys: int, value_len: int) -> dict[str, float]:
    """A backup is a checkpoint and its copy, a restore is a start on another copy, and a refill is a new replica."""
    if not shutil.which("kvrocks"):
        return {}
    with tempfile.TemporaryDirectory(prefix="dkvs-bench-") as name, kvrocks_cluster(1, Path(name)) as (primary,):
        fill(primary, 0, keys, value_len)
        settle([primary])
        os.sync()
        redis = Redis(primary)
        backup = Path(name, "backup")

        def back_up() -> None:
            redis([b"BGSAVE"])
            wait_until(lambda: b"bgsave_in_progress:0" in (redis([b"INFO", b"persistence"])[0] or b""), 0.02)
            copy_files(primary.data / "backup", backup)

        def start(settings: str, ready: bytes, files: Path | None) -> None:
            server = Server(Path(name))
            if files:
                copy_files(files, server.data / "db")
            config = Path(name, f"{server.redis}.conf")
            config.write_text(f"bind 127.0.0.1\nport {server.redis}\ndir {server.data}\n{settings}")
            with running(server, ["kvrocks", "-c", str(config)], ready):
                other = Redis(server)
                wait_until(lambda: len(other([b"GET", b"key:%012d" % (keys - 1)])[0] or b"") == value_len, 0.02)

        follow = f"slaveof 127.0.0.1 {primary.redis}\n"
        return {
            "backup": seconds_of(back_up),
            "refill": seconds_of(lambda: start(follow, b"master_link_status:up", None)),
            "restore": seconds_of(lambda: start("", b"role:master", backup)),
        }


class Moves:
    """The jobs on one cluster. The last server is the one that loses its disk."""

    def __init__(self, servers: list[Server], programs: Path, shape: Shape, keys: int, settings: str = "") -> None:
        self.settings = settings
        self.servers = servers
        self.programs = programs
        self.shape = shape
        self.keys = keys
        self.file = servers[0].directory / "backup.gz"

    def back_up(self) -> None:
        client(self.servers[0], self.programs, "backup", str(self.file)).check_returncode()

    def empty_disk(self) -> None:
        self.servers[-1].kill()
        shutil.rmtree(self.servers[-1].data)
        self.servers[-1].start(self.programs, self.settings)
        self.file.unlink(missing_ok=True)

    def refill(self) -> None:
        last = self.servers[-1]
        last.wait_until_ready()
        wait_until(lambda: last.metric(self.shape.metric) >= self.keys, 0.1)
        wait_until(lambda: status_of(last, self.servers[0], self.programs).get("health") == "ok", 0.1)

    def restore_into(self, empty: list[Server]) -> None:
        client(empty[0], self.programs, "restore", "--yes", str(self.file)).check_returncode()


def compare_moves(programs: Path, short_keys: int, names: list[str]) -> int:
    """Prints a row for each job and each kind of data. Returns how many requests have failed beside them."""
    header(
        *("data", "job", "seconds", "servers' CPU µs for a key", "Kvrocks, seconds", "plain copy, seconds"),
        *("seconds beside a client", "its `GET` / `SET` p99 ms", "those without a job", "peak RSS MiB"),
    )
    return sum(compare_shape(programs, name, short_keys * SHORT_LEN // SHAPES[name].value_len or 1) for name in names)


def compare_shape(programs: Path, name: str, keys: int) -> int:
    shape = SHAPES[name]
    kvrocks = kvrocks_seconds(keys, shape.value_len)
    with cluster(3, programs, "") as servers:
        fill(servers[0], shape.database, keys, shape.value_len)
        settle(servers)
        os.sync()
        copy_seconds = seconds_of(lambda: copy_files(servers[0].data, servers[0].directory / "copy"))
        shutil.rmtree(servers[0].directory / "copy")
        probe = Probe(servers[0], keys, shape.database)
        calm = probe.beside(lambda: time.sleep(CALM_SECONDS))
        moves = Moves(servers, programs, shape, keys)

        def report(job: str, working: list[Server], run: Callable[[], None], again: Callable[[], Probed]) -> None:
            """`again` runs the job a second time, beside the client."""
            for server in working:
                server.take_peak_memory()
            start = time.monotonic()
            cpu_us = cpu_seconds(working, run) * 1e6 / keys
            idle: list[object] = [time.monotonic() - start, f"{cpu_us:.1f}", kvrocks.get(job, ""), copy_seconds]
            peak_mib = max(server.take_peak_memory() for server in working) // MIB
            settle(working)
            probed = again()
            p99s = (f"{it.get_p99_ms:.1f} / {it.set_p99_ms:.1f}" for it in (probed, calm))
            row(f"{keys:,} {name}", job, *idle, probed.seconds, *p99s, peak_mib)
            settle(working)

        def refill_again() -> Probed:
            moves.empty_disk()
            return probe.beside(moves.refill)

        def back_up_again() -> Probed:
            moves.file.unlink()
            return probe.beside(moves.back_up)

        def restore_again() -> Probed:
            with cluster(3, programs, "") as other:
                other_probe = Probe(other[0], keys, shape.database)
                probed = other_probe.beside(lambda: moves.restore_into(other))
                probe.failed += other_probe.failed
                return probed

        moves.empty_disk()
        report("refill", servers, moves.refill, refill_again)
        report("backup", servers, moves.back_up, back_up_again)
        with cluster(3, programs, "") as empty:
            report("restore", empty, lambda: moves.restore_into(empty), restore_again)
        return probe.failed
