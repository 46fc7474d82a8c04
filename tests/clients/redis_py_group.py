"""A consumer group of redis-py, in which one consumer dies and another claims its entries. Arguments: the URLs
of three front ends. Prints "done" if everything is as with Redis."""

import multiprocessing
import signal
import sys
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from redis import Redis

STREAM, GROUP = "orders", "packers"
WAIT_MS = 60_000
HOUR_MS = 3_600_000
SHARE = 10


def read(client: Any, consumer: str, count: int) -> list[str]:
    ((_, entries),) = client.xreadgroup(GROUP, consumer, {STREAM: ">"}, count=count, block=WAIT_MS)
    return [entry_id for entry_id, _ in entries]


def die_at_work(client: Any) -> None:
    client.xack(STREAM, GROUP, read(client, "doomed", 4)[0])
    signal.raise_signal(signal.SIGKILL)


def work_off_share(client: Any, consumer: str) -> list[str]:
    done: list[str] = []
    while len(done) < SHARE:
        done += read(client, consumer, 1)
        assert client.xack(STREAM, GROUP, done[-1]) == 1
    return done


def check(producer: Any, second: Any, third: Any) -> None:
    producer.xgroup_create(STREAM, GROUP, mkstream=True)
    _, *orphans = [producer.xadd(STREAM, {"number": number}) for number in range(4)]
    doomed = multiprocessing.get_context("fork").Process(target=die_at_work, args=(second,))
    doomed.start()
    doomed.join()
    assert doomed.exitcode == -signal.SIGKILL

    # Each new entry reaches one of the living consumers, and those of the dead one reach neither.
    with ThreadPoolExecutor() as pool:
        shares = pool.map(work_off_share, (second, third), ("other", "heir"))
        added = [producer.xadd(STREAM, {"number": number}) for number in range(2 * SHARE)]
        assert sorted(entry_id for share in shares for entry_id in share) == sorted(added)
    assert producer.xpending(STREAM, GROUP)["consumers"] == [{"name": "doomed", "pending": 3}]

    assert third.xautoclaim(STREAM, GROUP, "heir", min_idle_time=HOUR_MS)[1] == []
    claimed = third.xautoclaim(STREAM, GROUP, "heir", min_idle_time=0)[1]
    assert claimed == [(entry_id, {"number": str(number)}) for number, entry_id in enumerate(orphans, 1)], claimed
    pending = producer.xpending_range(STREAM, GROUP, "-", "+", 10)
    assert [(entry["consumer"], entry["times_delivered"]) for entry in pending] == 3 * [("heir", 2)], pending
    assert third.xack(STREAM, GROUP, *orphans) == 3
    assert producer.xgroup_delconsumer(STREAM, GROUP, "doomed") == 0
    (group,) = second.xinfo_groups(STREAM)
    assert (group["consumers"], group["pending"], group["lag"]) == (2, 0, 0), group


check(*(Redis.from_url(url, decode_responses=True, socket_timeout=None) for url in sys.argv[1:]))
print("done")
