"""The queue libraries, and their calls that grow with the backlog.

Each library has a program in queue_calls/, with two command lines:

PROGRAM URL STATE       adds one job, brings it into this state, and prints its id
PROGRAM URL STATE CALL  makes the call, and prints the fields of `Report` as JSON

A program that fails ends its standard error with the reason.
"""

import json
import os
import subprocess
import sys
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple

PROGRAMS = Path(__file__).with_name("queue_calls")
INTERPRETERS = {".js": "node", ".php": "php", ".py": sys.executable, ".rb": "ruby"}


class Failure(Exception):
    """A call has no valid result. The other calls go on."""


class Report(NamedTuple):
    """`before` and `after` count the jobs in the call's state, and `listed` those that it has returned."""

    seconds: float
    before: int
    after: int
    listed: int


@dataclass
class Library:
    """Each call comes with the states of the jobs that it runs on."""

    program: str
    calls: dict[str, str]
    # These take round trips for each job, or quadratic time, in Redis too.
    slow_calls: dict[str, str] = field(default_factory=dict)

    def run(self, *arguments: str, timeout: float) -> str:
        program = PROGRAMS / self.program
        environment = dict(os.environ)
        # arq requires an older redis-py than the others, so both may be installed in a folder of their own.
        if program.stem == "arq_calls" and "DKVS_ARQ_PATH" in environment:
            environment["PYTHONPATH"] = environment["DKVS_ARQ_PATH"]
        command = [INTERPRETERS[program.suffix], str(program), *arguments]
        try:
            ended = subprocess.run(
                command, env=environment, capture_output=True, text=True, timeout=timeout, check=False
            )
        except subprocess.TimeoutExpired:
            raise Failure(f"no result within {timeout:.0f} s") from None
        if ended.returncode:
            raise Failure(ended.stderr.strip().rpartition("\n")[2] or f"exit status {ended.returncode}")
        return ended.stdout.strip()


class Call(NamedTuple):
    library: str
    name: str
    state: str
    is_slow: bool

    def path(self) -> str:
        return f"{self.library}/{self.name}/{self.state}"

    def add_job(self, url: str, timeout: float) -> bytes:
        return LIBRARIES[self.library].run(url, self.state, timeout=timeout).encode()

    def make(self, url: str, timeout: float) -> Report:
        return Report(**json.loads(LIBRARIES[self.library].run(url, self.state, self.name, timeout=timeout)))


LIBRARIES = {
    "bullmq": Library(
        "bullmq_calls.js",
        {
            "drain": "waiting delayed prioritized",
            "retention": "completed failed",
            "clean": "waiting delayed completed failed",
            "obliterate": "waiting delayed completed failed",
            "retryJobs": "completed failed",
            "promoteJobs": "delayed",
            "getJobs": "waiting completed",
            "removeOrphanedJobs": "completed",
        },
        slow_calls={"removeOrphanedJobs": "waiting"},
    ),
    "bull": Library(
        "bull_calls.js",
        {
            "empty": "waiting delayed",
            "retention": "completed failed",
            "clean": "waiting delayed completed failed",
            "obliterate": "waiting completed",
            "retryJobs": "failed",
            "getJobs": "waiting",
        },
        slow_calls={"removeJobs": "waiting"},
    ),
    "arq": Library("arq_calls.py", {"queued_jobs": "waiting", "all_job_results": "finished"}),
    "laravel": Library("laravel_calls.php", {"pop": "due reserved", "clear": "waiting due"}),
    "dramatiq": Library(
        "dramatiq_calls.py",
        {"maintenance": "reserved dead", "requeue": "reserved", "flush": "waiting delayed dead"},
    ),
    "rq": Library(
        "rq_calls.py",
        {
            "empty": "waiting",
            "cleanup": "started finished failed",
            "enqueue_scheduled_jobs": "due",
            "get_job_ids": "waiting failed",
            "fetch_many": "waiting",
        },
        slow_calls={"get_jobs": "waiting", "requeue": "failed"},
    ),
    "celery": Library("celery_calls.py", {"purge": "waiting"}, slow_calls={"restore_visible": "reserved"}),
    "resque": Library(
        "resque_calls.js",
        {"delQueue": "waiting", "queued": "waiting", "allDelayed": "delayed", "failed": "failed"},
        slow_calls={"delByFunction": "waiting"},
    ),
    "sidekiq": Library(
        "sidekiq_calls.rb",
        {"clear": "waiting failed", "each": "waiting due", "scan": "failed", "fetch": "due", "kill": "dead"},
        slow_calls={"enqueue_jobs": "due", "retry_all": "failed"},
    ),
    "huey": Library(
        "huey_calls.py",
        {
            "read_schedule": "delayed",
            "flush": "waiting delayed finished",
            "pending": "waiting",
            "scheduled": "delayed",
            "all_results": "finished",
            "dlq_size": "leased",
            "dlq_items": "dead",
            "dlq_requeue": "dead",
            "flush_dlq": "dead",
        },
    ),
    "group": Library(
        "group_calls.py",
        {
            "xrange": "waiting",
            "xreadgroup": "waiting",
            "xtrim": "waiting",
            "xpending": "pending",
            "xautoclaim": "pending",
            "xack": "pending",
            "delconsumer": "pending",
            "destroy": "pending",
        },
    ),
}

CALLS = [
    Call(library_name, name, state, is_slow)
    for library_name, library in LIBRARIES.items()
    for is_slow, calls in ((False, library.calls), (True, library.slow_calls))
    for name, states in calls.items()
    for state in states.split()
]
