"""Measures a bundle of gigabytes: its requests beside those of a small one, its moves, and a queue that lives in it."""

import itertools
import random
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from statistics import median

from helpers.backlogs import start_backlog, wait_for_backlog
from helpers.bundles import SETTINGS, SWEEP_SECONDS, send
from helpers.moves import Moves, Shape, client, seconds_of, settle, wait_until
from helpers.servers import MIB, Redis, Server, cluster, cpu_seconds, header, row

VALUE_LEN = 1_000
LARGE = Shape(0, VALUE_LEN, "bundle_keys")
SMALL_DATABASE = 17
SMALL_KEYS = 100_000
FILL_BATCH = 2_000
FILL_CONNECTIONS = 2
# A server's disk may take this many times the bundle. The backup and the restore's sort take it once each.
DISK_FACTOR = 2


def fill(server: Server, database: int, keys: int) -> None:
    """Gives each key a random value of its own, which no compression shortens."""

    def write(connection: int) -> None:
        redis = Redis(server)
        send(redis, [f"SELECT {database}"])
        values = random.Random(connection)
        for start in range(connection * FILL_BATCH, keys, FILL_CONNECTIONS * FILL_BATCH):
            numbers = range(start, min(keys, start + FILL_BATCH))
            pairs = ((b"key:%012d" % number, values.randbytes(VALUE_LEN)) for number in numbers)
            if (reply := redis([b"MSET", *itertools.chain.from_iterable(pairs)])) != [b"+OK"]:
                sys.exit(f"an MSET has failed: {reply!r:.200}")

    list(ThreadPoolExecutor(FILL_CONNECTIONS).map(write, range(FILL_CONNECTIONS)))


def request_cpu_us(servers: list[Server], command: str, database: int, keys: int, requests: int) -> float:
    line = f"redis-benchmark -q -p {servers[0].redis} --dbnum {database} -r {keys} -n {requests} -d {VALUE_LEN} -t {command}"

    def run() -> None:
        subprocess.run(line.split(), stdout=subprocess.DEVNULL, check=True)
        time.sleep(SWEEP_SECONDS if command == "SET" else 0)
        settle(servers)

    return 1e6 * cpu_seconds(servers, run) / requests


def compare_requests(servers: list[Server], keys: int, rounds: int, requests: int) -> None:
    """The second column asks for as many keys as the small bundle has, so that their pages fit the caches."""
    targets = [(SMALL_DATABASE, min(keys, SMALL_KEYS)), (LARGE.database, min(keys, SMALL_KEYS)), (LARGE.database, keys)]
    header("CPU µs of all servers", "small bundle", "as many keys of the large one", "ratio", "all its keys", "ratio")
    for command, count in (("GET", 10 * requests), ("SET", requests)):
        runs = [[request_cpu_us(servers, command, *target, count) for target in targets] for _ in range(rounds)]
        small, some, every = (median(column) for column in zip(*runs, strict=True))
        row(f"`{command}`", round(small), round(some), some / (small or 1), round(every), every / (small or 1))


def longest_wait(servers: list[Server], ended: Future[None]) -> float:
    """The most seconds between two writes of a client that goes to the next server when one fails."""
    longest = 0.0
    written = time.monotonic()
    for server in itertools.takewhile(lambda _: not ended.done(), itertools.cycle(servers)):
        with suppress(OSError):
            redis = Redis(server)
            while not ended.done() and (redis([b"INCR", b"probe"])[0] or b"").startswith(b":"):
                longest = max(longest, time.monotonic() - written)
                written = time.monotonic()
                time.sleep(0.01)
    return longest


def queue_through_restarts(moves: Moves, jobs: int, workers: int) -> tuple[int, int, float, float]:
    """Returns the jobs that are lost, those that ran twice, the longest wait of a client, and the seconds of it all."""
    servers = moves.servers

    def restart_in_turn() -> None:
        for server in servers:
            server.process.terminate()
            server.process.wait()
            server.start(moves.programs, SETTINGS)
            server.wait_until_ready()
            client(server, moves.programs, "status", "--wait", "1h").check_returncode()
        moves.empty_disk()
        moves.refill()

    with start_backlog("bullmq", servers, jobs, workers) as node, ThreadPoolExecutor(1) as pool:
        start = time.monotonic()
        restarts = pool.submit(restart_in_turn)
        wait = longest_wait(servers, restarts)
        restarts.result()
        seconds = time.monotonic() - start
        backlog = wait_for_backlog(node)
    return backlog.lost, backlog.twice, wait, seconds


def report_job(name: str, servers: list[Server], job: Callable[[], object]) -> None:
    for server in servers:
        server.take_peak_memory()
    start = time.monotonic()
    cpu = cpu_seconds(servers, job)
    seconds = time.monotonic() - start
    memory = max(server.take_peak_memory() for server in servers) // MIB
    row(name, round(seconds, 1), round(cpu), memory, max(server.disk_bytes() for server in servers) // MIB)
    settle(servers)


def queue_rows(programs: Path, large: Moves, jobs: int, workers: int) -> Iterator[tuple[int, int, float, float]]:
    yield queue_through_restarts(large, jobs, workers)
    with cluster(len(large.servers), programs, SETTINGS) as servers:
        yield queue_through_restarts(Moves(servers, programs, LARGE, 0, SETTINGS), jobs, workers)


def measure(programs: Path, server_count: int, gib: float, rounds: int, requests: int, jobs: int, workers: int) -> None:
    keys = int(gib * (1 << 30)) // VALUE_LEN
    needed = keys * VALUE_LEN * (DISK_FACTOR * server_count + 2)
    if (free := shutil.disk_usage(tempfile.gettempdir()).free) < needed:
        sys.exit(f"this needs {needed >> 30} GiB in TMPDIR, which has {free >> 30}")
    columns = (f"{keys:,} keys", "seconds", "servers' CPU seconds", "a server's peak RSS, MiB", "its disk then, MiB")
    with cluster(server_count, programs, SETTINGS) as servers:
        moves = Moves(servers, programs, LARGE, keys, SETTINGS)

        def flush() -> None:
            send(Redis(servers[0]), ["FLUSHALL"])
            wait_until(lambda: max(server.disk_bytes() for server in servers) < keys * VALUE_LEN / 10 + 256 * MIB)

        header(*columns)
        report_job("fill", servers, lambda: fill(servers[0], LARGE.database, keys))
        if server_count > 1:
            moves.empty_disk()
            report_job("refill", servers, moves.refill)
        report_job("backup", servers, moves.back_up)
        backup = moves.file.rename(moves.file.with_name("kept.gz"))
        fill(servers[0], SMALL_DATABASE, min(keys, SMALL_KEYS))
        settle(servers)
        compare_requests(servers, keys, rounds, requests)
        lost = 0
        if server_count > 1 and jobs:
            header("BullMQ through restarts and a refill", "jobs lost", "run twice", "longest wait, s", "seconds")
            for name, cells in zip(("large bundle", "empty one"), queue_rows(programs, moves, jobs, workers), strict=True):
                row(name, *cells)
                lost += cells[0]
        header(*columns)
        row("the reply to `FLUSHDB`", seconds_of(lambda: send(Redis(servers[0]), ["FLUSHDB"])), "", "", "")
        report_job("until nine tenths of the disk are free", servers, flush)
        backup.rename(moves.file)
        report_job("restore", servers, lambda: moves.restore_into(servers))
    if lost:
        sys.exit("some acknowledged jobs have never run")
