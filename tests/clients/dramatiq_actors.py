"""Dramatiq, with a worker at each front end. Arguments: their URLs. Prints "done" if everything is
as with Redis."""

import logging
import sys
from collections import Counter

import dramatiq
from dramatiq.brokers.redis import RedisBroker
from dramatiq.results import ResultFailure, Results
from dramatiq.results.backends import RedisBackend

WAIT_MS = 60_000
FAILS_ONCE, FAILS_ALWAYS = -1, -2
runs = []
logging.basicConfig(level=logging.WARNING)


def double(number):
    runs.append(number)
    if number == FAILS_ALWAYS or (number == FAILS_ONCE and runs.count(number) == 1):
        raise ValueError("this failure is planned")
    return 2 * number


def declare(url):
    broker = RedisBroker(url=url)
    broker.add_middleware(Results(backend=RedisBackend(url=url)))
    return dramatiq.actor(double, broker=broker, store_results=True, max_retries=1, min_backoff=50)


def result(message):
    try:
        return message.get_result(block=True, timeout=WAIT_MS)
    except ResultFailure as failure:
        return failure.orig_exc_type


actors = [declare(url) for url in sys.argv[1:]]
workers = [dramatiq.Worker(actor.broker, worker_threads=2, worker_timeout=100) for actor in actors]
for worker in workers:
    worker.start()
actor = actors[0]
dramatiq.set_broker(actor.broker)

messages = [actor.send(number) for number in range(30)] + [actor.send_with_options(args=(30,), delay=200)]
assert [result(message) for message in messages] == list(range(0, 62, 2))
assert result(actor.send(FAILS_ONCE)) == 2 * FAILS_ONCE
dead = actor.send(FAILS_ALWAYS)
assert result(dead) == "ValueError"

actor.broker.join(actor.queue_name, timeout=WAIT_MS)
for worker in workers:
    worker.stop()
assert Counter(runs) == {**dict.fromkeys(range(31), 1), FAILS_ONCE: 2, FAILS_ALWAYS: 2}, runs
(dead_letter,) = actor.broker.client.hvals("dramatiq:default.XQ.msgs")
assert dramatiq.Message.decode(dead_letter).message_id == dead.message_id
print("done")
