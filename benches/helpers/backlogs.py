"""Runs backlog.js, in which the library `bull` or `bullmq` adds jobs and works them off."""

import contextlib
import json
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from statistics import median
from typing import NamedTuple

from helpers.bundles import cpu_after_sweeps, cpu_now
from helpers.redis_peers import real_redis
from helpers.servers import ROOT, Server, header, row


@dataclass
class Backlog:
    """What backlog.js reports. The CPU time is Node's."""

    acknowledged: int
    lost: int
    twice: int
    left: int
    add_seconds: float
    work_seconds: float
    cpu_seconds: float
    errors: dict[str, int]


class JobCost(NamedTuple):
    """Jobs a second in each phase and over both, and µs of CPU time for a job."""

    add_rate: float
    work_rate: float
    rate: float
    server_cpu: float
    node_cpu: float


@contextlib.contextmanager
def start_node(program: str, *arguments: object) -> Iterator[subprocess.Popen[bytes]]:
    command = ["node", str(ROOT / "benches/helpers" / program), *map(str, arguments)]
    with subprocess.Popen(command, bufsize=0, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as node:
        try:
            yield node
        finally:
            node.kill()


def start_backlog(
    library: str, front_ends: list[Server], count: int, workers: int
) -> contextlib.AbstractContextManager[subprocess.Popen[bytes]]:
    return start_node("backlog.js", library, count, workers, *(server.redis for server in front_ends))


def wait_for_backlog(node: subprocess.Popen[bytes], seconds: float | None = None) -> Backlog:
    report, _ = node.communicate(timeout=seconds)
    if node.returncode:
        sys.exit(f"Node has ended with status {node.returncode}. See --help for what it needs")
    return Backlog(**json.loads(report))


def job_cost(library: str, servers: list[Server], front_ends: int, count: int, workers: int) -> JobCost:
    cpu_before = cpu_now(servers)
    with start_backlog(library, servers[:front_ends], count, workers) as node:
        backlog = wait_for_backlog(node)
    if backlog.errors or backlog.lost or backlog.twice or backlog.left:
        sys.exit(f"jobs have gone wrong, although no server was killed: {backlog}")
    return JobCost(
        add_rate=count / backlog.add_seconds,
        work_rate=count / backlog.work_seconds,
        rate=count / (backlog.add_seconds + backlog.work_seconds),
        server_cpu=1e6 * (cpu_after_sweeps(servers) - cpu_before) / count,
        node_cpu=1e6 * backlog.cpu_seconds / count,
    )


def compare_jobs(library: str, servers: list[Server], rounds: int, count: int, workers: int) -> None:
    with real_redis(servers[0].directory) as redis:
        setups = {"Redis": ([redis], 1), "DKVS, one front end": (servers, 1), "DKVS, three front ends": (servers, 3)}
        costs: dict[str, list[JobCost]] = {name: [] for name in setups}
        for _ in range(rounds):
            for name, (system, front_ends) in setups.items():
                costs[name].append(job_cost(library, system, front_ends, count, workers))
    header("system", "added/s", "worked off/s", "jobs/s", "CPU µs of all servers", "CPU µs of Node", "ratio of jobs/s")
    for name, runs in costs.items():
        ratio = median(our.rate / their.rate for our, their in zip(runs, costs["Redis"], strict=True))
        row(name, *(f"{median(column):,.0f}" for column in zip(*runs, strict=True)), ratio)
