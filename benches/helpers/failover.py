"""Runs BullMQ through a schedule of faults, and counts what each costs."""

import contextlib
import json
import sys
import time
from dataclasses import dataclass

from helpers.backlogs import start_node
from helpers.local_area import Host, Network
from helpers.replicated import System
from helpers.servers import header, row

FAULTS = ("kill", "split", "unplug", "none")


@dataclass
class Schedule:
    faults: list[str]
    fault_seconds: float
    jobs_per_fault: int
    workers: int


@dataclass
class Outcome:
    """What bullmq_failover.js reports. `seconds` ends when no job waits, so it leaves out stalled jobs."""

    acknowledged: int
    lost: int
    twice: int
    left: int
    seconds: float
    paused_seconds: float
    last_job_seconds: float
    errors: dict[str, int]


def run_schedule(network: Network, system: System, schedule: Schedule) -> int:
    """Prints a table, and returns the number of lost jobs."""
    outcomes = []
    with network.inside(), contextlib.ExitStack() as stack:
        for host in network.hosts:
            system.start(host)
            stack.callback(system.kill, host)
        system.wait_until_healthy()
        counts = ("acknowledged", "lost", "run twice", "left in the queue")
        header(system.name, *counts, "seconds without progress", "jobs/s", "seconds until the last job")
        for number, fault in enumerate(schedule.faults):
            outcomes.append(run_round(network, system, schedule, number))
            report(fault, outcomes[-1:])
    report("all", outcomes)
    print(flush=True)
    for fault, outcome in zip(schedule.faults, outcomes, strict=True):
        for error, times in outcome.errors.items():
            print(f"{system.name}, {fault}, {times} times: {error}", file=sys.stderr)
    return sum(outcome.lost for outcome in outcomes)


def run_round(network: Network, system: System, schedule: Schedule, number: int) -> Outcome:
    # A sentinel of DKVS names itself. With the leader first, the fault hits the clients' server, as it does in Redis.
    leader = system.leader()
    hosts = [leader, *(host for host in network.hosts if host is not leader)]
    sentinels = (f"{host.address}:{system.sentinels[host].redis}" for host in hosts)
    arguments = (f"round-{number}", schedule.jobs_per_fault, schedule.workers, *sentinels)
    with start_node("bullmq_failover.js", *arguments) as node:
        if node.stdout and node.stdout.readline():
            if system.leader() is not leader:
                print(f"{system.name} has changed its leader before the fault", file=sys.stderr)
                leader = system.leader()
            inflict(network, system, leader, schedule.faults[number], schedule.fault_seconds)
            system.wait_until_healthy()
        output, _ = node.communicate()
    if node.returncode:
        sys.exit(f"Node has ended with status {node.returncode}. See --help for what it needs")
    return Outcome(**json.loads(output))


def inflict(network: Network, system: System, host: Host, fault: str, seconds: float) -> None:
    if fault == "kill":
        system.kill(host)
        time.sleep(seconds)
        system.start(host)
    elif fault != "none":
        with network.cut(host, from_clients=fault == "unplug"):
            time.sleep(seconds)


def report(title: str, outcomes: list[Outcome]) -> None:
    acknowledged = sum(outcome.acknowledged for outcome in outcomes)
    lost = sum(outcome.lost for outcome in outcomes)
    row(
        title,
        acknowledged,
        lost,
        sum(outcome.twice for outcome in outcomes),
        sum(outcome.left for outcome in outcomes),
        f"{sum(outcome.paused_seconds for outcome in outcomes):.1f}",
        round((acknowledged - lost) / sum(outcome.seconds for outcome in outcomes)),
        round(sum(outcome.last_job_seconds for outcome in outcomes)),
    )
