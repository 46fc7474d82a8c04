"""arq's calls that grow with the backlog."""

import asyncio

from arq import ArqRedis, Worker
from redis.asyncio import BlockingConnectionPool
from runner import DAY_SECONDS, STATE, URL, run

wait = asyncio.Runner().run
# arq reads all jobs at once, and its default pool would open a connection for each.
redis = ArqRedis(BlockingConnectionPool.from_url(URL, max_connections=50, timeout=None))


async def mail(context, address):
    return f"sent to {address}"


async def add():
    job = await redis.enqueue_job("mail", "ada@example.com")
    if STATE == "finished":
        await Worker([mail], redis_pool=redis, burst=True, poll_delay=0, keep_result=DAY_SECONDS).main()
    return job.job_id


async def count():
    if STATE == "waiting":
        return await redis.zcard(redis.default_queue_name)
    return len({key async for key in redis.scan_iter("arq:result:*", count=10_000)})


calls = {
    "queued_jobs": lambda: wait(redis.queued_jobs()),
    "all_job_results": lambda: wait(redis.all_job_results()),
}
run(lambda: wait(add()), lambda: wait(count()), calls)
