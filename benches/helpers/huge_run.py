"""Runs the steps of `huge_workload`, and reports the memory of each and the latency of other keys meanwhile."""

import contextlib
import os
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from pathlib import Path

from helpers.bystander import Latencies, bystander
from helpers.huge_workload import KEY_COMMANDS, LONG_COMMANDS, POINT_STEPS, REMOVALS, Workload, split
from helpers.servers import MIB, REGISTERS, Redis, Server, header, row

# The caches are small and soon full, so subtracting their limits hides little other memory.
RECORD_CACHE_MIB = 64
INDEX_CACHE_MIB = 16
# The front end's cache of pages has no setting, and only the first server's is used.
PAGE_CACHE_MIB = 32
CACHE_SETTINGS = f"table_bytes_max = {RECORD_CACHE_MIB * MIB}\ncache_bytes_max = {INDEX_CACHE_MIB * MIB}\n"

LENGTH_COMMANDS = {"list": b"LLEN", "hash": b"HLEN", "zset": b"ZCARD"}
POINT_ROUNDS = 50
IDLE_SECONDS = 10
REPLY_SECONDS_MAX = 1800


@dataclass
class Step:
    name: str
    seconds: float = 0
    latencies: Latencies = field(default_factory=Latencies)
    server_mib: int = 0
    client_mib: int = 0


def run_huge(servers: list[Server], programs: Path, workload: Workload) -> None:
    with bystander(servers[0]) as take_latencies:
        Run(servers, programs, workload, take_latencies).all_steps()


class Run:
    def __init__(
        self, servers: list[Server], programs: Path, workload: Workload, take_latencies: Callable[[], Latencies]
    ) -> None:
        self.servers = servers
        self.programs = programs
        self.workload = workload
        self.take_latencies = take_latencies
        self.redis = Redis(servers[0], REGISTERS)
        self.redis.socket.settimeout(REPLY_SECONDS_MAX)
        # The first step measures the usual latency.
        self.steps: list[Step] = []
        self.errors: dict[str, str] = {}

    def all_steps(self) -> None:
        latency = ["`INCR`s", "failed", "p99, ms", "p99 / usual", "slowest, ms"]
        header("step", "seconds", *latency, "largest server beyond its caches, MiB", "client, MiB")
        with self.step("idle"):
            time.sleep(IDLE_SECONDS)
        try:
            self.fill()
            self.short_commands()
            self.one_by_one(LONG_COMMANDS)
            self.back_up_remove_and_restore()
        finally:
            self.summarize()

    def fill(self) -> None:
        path = self.servers[0].directory / "fill.jsonl"
        for kind in LENGTH_COMMANDS:
            self.workload.write_export(kind, path)
            self.client(f"import of the {kind}", "import", str(path))
            path.unlink()
        if set(self.lengths()) != {b":%d" % self.workload.count}:
            sys.exit(f"the imports have left the lengths {self.lengths()}")

    def short_commands(self) -> None:
        for name, commands in POINT_STEPS.items():
            with self.step(name):
                for command in split(commands) * POINT_ROUNDS:
                    self.call(command)
        with self.step("commands of all keys"):
            for key in LENGTH_COMMANDS:
                for command in split(KEY_COMMANDS.format(key=key)):
                    self.call(command)
        for scan in ("HSCAN hash", "ZSCAN zset"):
            with self.step(f"`{scan}` to its end"):
                cursor = self.call(f"{scan} 0 COUNT 1000")
                while cursor and cursor != b"0":
                    cursor = self.call(f"{scan} {cursor.decode()} COUNT 1000")

    def one_by_one(self, commands: str) -> None:
        for command in split(commands):
            with self.step(f"`{command}`"):
                self.call(command)

    def back_up_remove_and_restore(self) -> None:
        path = str(self.servers[0].directory / "backup.gz")
        saved = self.lengths()
        self.client("backup", "backup", path)
        self.client("verify", "verify", path)
        self.one_by_one(REMOVALS)
        with self.step("the sweeps that follow"):
            time.sleep(IDLE_SECONDS)
        self.client("restore", "restore", path, "--yes")
        if self.lengths() != saved:
            sys.exit(f"the restore has left the lengths {self.lengths()} instead of {saved}")

    def lengths(self) -> list[bytes | None]:
        return self.redis(*([command, key.encode()] for key, command in LENGTH_COMMANDS.items()))

    def call(self, command: str) -> bytes | None:
        """Returns the first item of the reply, or notes its error."""
        (reply,) = self.redis(self.workload.words(command))
        if reply and reply.startswith(b"-") and reply[1:2].isupper():
            self.errors.setdefault(command, reply[1:].decode())
            return None
        return self.redis.first_item(reply)

    def client(self, name: str, *words: str) -> None:
        command = [str(self.programs / "dkvs-client"), "--connect", f"127.0.0.1:{self.servers[0].port}", *words]
        with self.step(name) as step, subprocess.Popen(command, stdout=subprocess.DEVNULL) as process:
            _, status, usage = os.wait4(process.pid, 0)
            # A child's peak is at least the size of its parent, so this script has to stay small.
            step.client_mib = usage.ru_maxrss >> 10
        if status:
            sys.exit(f"{name} has ended with status {os.waitstatus_to_exitcode(status)}")

    @contextlib.contextmanager
    def step(self, name: str) -> Iterator[Step]:
        step = Step(name)
        self.take_latencies()
        began = time.monotonic()
        yield step
        step.seconds = time.monotonic() - began
        step.latencies = self.take_latencies()
        first_mib, *others_mib = (server.take_peak_memory() // MIB for server in self.servers)
        peak_mib = max(first_mib - PAGE_CACHE_MIB, *others_mib)
        step.server_mib = max(0, peak_mib - RECORD_CACHE_MIB - INDEX_CACHE_MIB)
        self.steps.append(step)
        self.report(step)

    def report(self, step: Step) -> None:
        latencies = step.latencies
        ratio = latencies.p99() / self.steps[0].latencies.p99()
        cells = [len(latencies.ms), latencies.failures, latencies.p99(), ratio, max(latencies.ms)]
        row(step.name, step.seconds, *cells, step.server_mib, step.client_mib or "")

    def summarize(self) -> None:
        total = Step("**in total**")
        for step in self.steps[1:]:
            total.seconds += step.seconds
            total.latencies.ms += step.latencies.ms
            total.latencies.failures += step.latencies.failures
            total.server_mib = max(total.server_mib, step.server_mib)
            total.client_mib = max(total.client_mib, step.client_mib)
        if total.latencies.ms:
            self.report(total)
        print()
        header("refused or failed", "error")
        for command, error in self.errors.items():
            row(f"`{command}`", error)
