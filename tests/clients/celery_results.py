"""Celery's result backend: a worker stores results through one front end, and the caller hears of them through another.
Arguments: their addresses. The broker is in memory. Prints "done" if everything is as with Redis."""

import sys
import threading

from celery import Celery, chord, group
from celery.backends.redis import RedisBackend
from celery.contrib.testing.worker import start_worker

WAIT_S = 60
may_finish = threading.Event()


# Celery's own chords need a bundle. The class is the one in docs/reference/redis-behavior.md.
class PollingChords(RedisBackend):
    def apply_chord(self, header, body, **options):
        self.fallback_chord_unlock(self.app.GroupResult(*header), body, **options)

    def on_chord_part_return(self, *args, **options):
        pass


def application(address):
    app = Celery(broker="memory://", backend=f"__main__:PollingChords+redis://{address}")
    app.conf.redis_socket_timeout = WAIT_S
    # With the defaults, the worker idles for seconds on this broker.
    app.conf.update(broker_transport_options={"polling_interval": 0.02}, worker_prefetch_multiplier=100)
    return app


# Both applications get the tasks. Calls go through the caller's.
worker, caller = application(sys.argv[-1]), application(sys.argv[1])


@caller.task
def add(x, y):
    return x + y


@caller.task
def total(numbers):
    return sum(numbers)


@caller.task
def divide(x, y):
    return x / y


@caller.task(bind=True)
def wait(task):
    assert may_finish.wait(WAIT_S)
    return task.backend.url


with start_worker(worker, perform_ping_check=False, loglevel="CRITICAL", shutdown_timeout=WAIT_S):
    caller.set_current()
    result = add.delay(2, 3)
    assert result.get(WAIT_S) == 5
    assert caller.AsyncResult(result.id).state == "SUCCESS"
    key = caller.backend.get_key_for_task(result.id)
    assert 0 < caller.backend.client.ttl(key) <= 24 * 3600
    result.forget()
    assert caller.AsyncResult(result.id).state == "PENDING"

    # The caller reads the key once, and the task ends after that. So only a message can bring the result.
    assert wait.delay().get(WAIT_S, on_interval=may_finish.set) == f"redis://{sys.argv[-1]}"

    failed = divide.delay(1, 0)
    assert isinstance(failed.get(WAIT_S, propagate=False), ZeroDivisionError) and failed.state == "FAILURE"

    doubles = group(add.s(number, number) for number in range(10)).delay()
    assert doubles.get(WAIT_S) == list(range(0, 20, 2))
    doubles.save()
    assert caller.GroupResult.restore(doubles.id).completed_count() == 10

    assert chord([add.s(number, 1) for number in range(10)], total.s()).delay().get(WAIT_S) == 55
print("done")
