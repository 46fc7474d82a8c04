"""Celery with its Redis broker and its own chords, in the default database. The caller and the worker use different
front ends. Arguments: their URLs. Prints "done" if everything is as with Redis."""

import sys

from celery import Celery, chord
from celery.contrib.testing.worker import start_worker

WAIT_S = 60
runs = []


def application(url):
    url += "?ssl_cert_reqs=required"
    return Celery(broker=url, backend=url)


# Both applications get the tasks. Calls go through the caller's.
worker, caller = application(sys.argv[-1]), application(sys.argv[1])


@caller.task
def double(number):
    runs.append(number)
    return 2 * number


@caller.task
def total(numbers):
    return sum(numbers)


@caller.task(bind=True, acks_late=True)
def fail_once(task):
    if not task.request.retries:
        raise task.retry(countdown=0.1)
    return task.request.retries


# Each priority has its own list, and the worker pops from all of them with one command.
backlog = [double.apply_async([priority], priority=priority) for priority in (9, 0, 6, 3)]
with start_worker(worker, perform_ping_check=False, loglevel="CRITICAL", shutdown_timeout=WAIT_S):
    caller.set_current()
    assert [result.get(WAIT_S) for result in backlog] == [18, 0, 12, 6]
    assert runs == [0, 3, 6, 9], runs
    assert fail_once.delay().get(WAIT_S) == 1
    assert (double.s(1) | double.s()).delay().get(WAIT_S) == 4

    runs.clear()
    assert chord([double.s(number) for number in range(20)], total.s()).delay().get(WAIT_S) == 380
    assert sorted(runs) == list(range(20)), runs
assert caller.backend.client.llen("celery") == 0
print("done")
