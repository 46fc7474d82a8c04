"""arq, with a worker at each front end. Arguments: their URLs. Prints "done" if everything is as
with Redis."""

import asyncio
import sys
from collections import Counter

from arq import ArqRedis, Retry, Worker

WAIT_S = 60
POLL_S = 0.1
FAILS_ONCE = -1
runs = Counter()


async def double(context, number):
    runs[number] += 1
    if number == FAILS_ONCE and context["job_try"] == 1:
        raise Retry(defer=0.1)
    return 2 * number


async def enqueue_and_check(pools):
    # arq drops a job if its WATCH fails. So writes of other keys must not disturb it, and those of the same key must.
    jobs = await asyncio.gather(*(pools[number % len(pools)].enqueue_job("double", number) for number in range(20)))
    assert all(jobs), jobs
    rivals = await asyncio.gather(*(pool.enqueue_job("double", 20, _job_id="unique") for pool in 3 * pools))
    (winner,) = filter(None, rivals)
    deferred = await pools[0].enqueue_job("double", 21, _defer_by=0.2)
    retried = await pools[0].enqueue_job("double", FAILS_ONCE)

    results = [await job.result(WAIT_S, poll_delay=POLL_S) for job in [*jobs, winner, deferred, retried]]
    assert results == [*range(0, 44, 2), 2 * FAILS_ONCE], results
    assert runs == {**dict.fromkeys(range(22), 1), FAILS_ONCE: 2}, runs
    assert await pools[-1].queued_jobs() == []
    assert len(await pools[-1].all_job_results()) == len(results)


async def main():
    pools = [ArqRedis.from_url(url) for url in sys.argv[1:]]
    workers = [Worker([double], redis_pool=pool, poll_delay=POLL_S, handle_signals=False) for pool in pools]
    async with asyncio.TaskGroup() as tasks:
        for worker in workers:
            tasks.create_task(worker.async_run())
        await enqueue_and_check(pools)
        for worker in workers:
            # A worker in this mode ends once the queue is empty.
            worker.burst = True
    for worker in workers:
        await worker.close()


asyncio.run(main())
print("done")
