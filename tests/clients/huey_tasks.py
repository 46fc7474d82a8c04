"""Huey's consumers, on a list and on a sorted set, in the default database and on registers.
tests/features/job_queues/tier2.rs describes the steps."""

import signal
import sys
from collections import Counter
from threading import Semaphore
from urllib.parse import urlsplit

from huey import PriorityRedisHuey, RedisHuey
from redis.sentinel import Sentinel

WAIT_S = 60
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
urls = [urlsplit(url) for url in sys.argv[1:]]
options = {"socket_timeout": WAIT_S, "password": urls[0].password, "ssl": True}
sentinel = Sentinel([(url.hostname, url.port) for url in urls], sentinel_kwargs=options, **options)
clients = [sentinel.master_for("mymaster"), sentinel.master_for("mymaster", db=101)]
runs, retried = Counter(), Semaphore(0)


def double(number):
    runs[number] += 1
    if number < 0:
        assert runs[number] > 1, "the first run fails"
        retried.release()
    return 2 * number


def start(kind, client):
    huey = kind(kind.__name__.lower(), connection_pool=client.connection_pool)
    task = huey.task(retries=1)(double)
    huey.create_consumer(workers=3, periodic=False).start()
    return task


def run_round():
    for task in tasks:
        runs.clear()
        results = [task(number) for number in range(40)] + [task.schedule((40,), delay=0.5)]
        assert [result.get(blocking=True, timeout=WAIT_S) for result in results] == list(range(0, 82, 2))
        task(-1)
        assert retried.acquire(timeout=WAIT_S)
        assert runs == {**dict.fromkeys(range(41), 1), -1: 2}, runs


tasks = [start(kind, client) for kind in (RedisHuey, PriorityRedisHuey) for client in clients]
run_round()
print("idle", file=sys.stderr, flush=True)
signal.sigwait([signal.SIGUSR1])
run_round()
print("done")
