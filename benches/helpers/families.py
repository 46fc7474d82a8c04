"""Times each family of Redis commands in database 0, beside Valkey and Kvrocks."""

import contextlib
import csv
import itertools
import random
import subprocess
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from statistics import median
from typing import NamedTuple

from helpers.bundles import bundle_cluster, cpu_now, send
from helpers.redis_peers import kvrocks_cluster, valkey_cluster
from helpers.servers import Redis, Server, header, row

FEW = 1_000
FILL_BATCH = 1_000
PROBE_REQUESTS = 500
QUIET_SECONDS = 0.2
QUIET_LOAD = 0.15
QUIET_WAITS_MAX = 100

# redis-benchmark replaces this with a random number of twelve digits.
ANY = "__rand_int__"
VALUE = "v" * 100
SCRIPT = "local n = redis.call('INCR', KEYS[1]) redis.call('HSET', KEYS[2], ARGV[1], n) return n"


class Trial(NamedTuple):
    """A command whose random numbers are below `size`."""

    title: str
    size: int
    command: list[str]


class Result(NamedTuple):
    rate: float
    p99_ms: float


def trials(many: int) -> Iterator[Trial]:
    for size in (FEW, many):
        commands = {
            "`GET`": f"GET string:{size}:{ANY}",
            "`SET`": f"SET string:{size}:{ANY} {VALUE}",
            "`INCR`": f"INCR counter:{size}:{ANY}",
            "`HGET`": f"HGET hash:{size} {ANY}",
            "`HSET`": f"HSET hash:{size} {ANY} {ANY}{VALUE}",
            "`LPUSH`": f"LPUSH list:{size} {VALUE}",
            "`ZADD`": f"ZADD scores:{size} {ANY} {ANY}",
            "`GEOSEARCH`": f"GEOSEARCH places:{size} FROMMEMBER {ANY} BYRADIUS 2 km",
            "`XADD`": f"XADD stream:{size} MAXLEN {size} * field {VALUE}",
        }
        for title, command in commands.items():
            yield Trial(title, size, command.split())
        yield Trial("a script", size, ["EVAL", SCRIPT, "2", f"counter:{size}:{ANY}", f"hash:{size}", ANY])
    for kilobytes in (10, 100):
        key = f"long:{kilobytes}:{ANY}"
        yield Trial(f"`SET` of {kilobytes} kB", FEW // 10, ["SET", key, "v" * 1_000 * kilobytes])
        yield Trial(f"`GET` of {kilobytes} kB", FEW // 10, ["GET", key])


def any_place(places: random.Random) -> str:
    """Among a million of these, a dozen lie within 2 km of each."""
    return f"{places.uniform(0, 10):.6f} {places.uniform(40, 50):.6f}"


def fill(server: Server, size: int) -> None:
    """Each batch is a transaction, so that every system syncs it once."""
    redis = Redis(server)
    places = random.Random(1)
    for start in range(0, size, FILL_BATCH):
        numbers = [f"{number:012}" for number in range(start, min(size, start + FILL_BATCH))]
        commands = [
            "MSET " + " ".join(f"string:{size}:{number} {VALUE}" for number in numbers),
            f"HSET hash:{size} " + " ".join(f"{number} {VALUE}" for number in numbers),
            f"LPUSH list:{size} " + " ".join(VALUE for _ in numbers),
            f"ZADD scores:{size} " + " ".join(f"{number} {number}" for number in numbers),
            f"GEOADD places:{size} " + " ".join(f"{any_place(places)} {number}" for number in numbers),
            *(f"XADD stream:{size} * field {VALUE}" for _ in numbers),
        ]
        send(redis, ["MULTI", *commands])
        redis.first_item(redis([b"EXEC"])[0])


def wait_until_quiet(servers: list[Server]) -> None:
    """The background work of one system must not slow the next."""
    for _ in range(QUIET_WAITS_MAX):
        before = cpu_now(servers)
        time.sleep(QUIET_SECONDS)
        if cpu_now(servers) - before < QUIET_LOAD * QUIET_SECONDS:
            return


def benchmark(server: Server, trial: Trial, requests: int) -> Result:
    options = f"--csv -p {server.redis} -c 50 -n {requests} -r {trial.size}".split()
    output = subprocess.run(["redis-benchmark", *options, *trial.command], capture_output=True, text=True, check=True)
    (line,) = csv.DictReader(output.stdout.splitlines())
    return Result(float(line["rps"]), float(line["p99_latency_ms"]))


def measure(servers: list[Server], trial: Trial, seconds: float) -> Result:
    probe = benchmark(servers[0], trial, PROBE_REQUESTS)
    result = benchmark(servers[0], trial, max(PROBE_REQUESTS, round(probe.rate * seconds)))
    wait_until_quiet(servers)
    return result


def compare_families(programs: Path, rounds: int, many: int, seconds: float) -> None:
    with contextlib.ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="dkvs-bench-")))
        systems = {
            "DKVS": stack.enter_context(bundle_cluster(programs)),
            "Valkey": stack.enter_context(valkey_cluster(3, directory)),
            "Kvrocks": stack.enter_context(kvrocks_cluster(3, directory)),
        }
        for servers, size in itertools.product(systems.values(), (FEW, many)):
            fill(servers[0], size)
            wait_until_quiet(servers)
        header("ops/s (p99 in ms)", "keys or elements", *systems, "DKVS / Kvrocks")
        for trial in trials(many):
            runs = [[measure(servers, trial, seconds) for servers in systems.values()] for _ in range(rounds)]
            cells = (
                f"{median(run.rate for run in own):,.0f} ({median(run.p99_ms for run in own):.1f})"
                for own in zip(*runs, strict=True)
            )
            ratio = median(ours.rate / kvrocks.rate for ours, _, kvrocks in runs)
            row(trial.title, f"{trial.size:,}", *cells, ratio)
