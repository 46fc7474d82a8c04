"""The workers and producers of Python's job queues. tests/features/job_queues/outages_tier2.rs describes the arguments."""

import logging
import os
import sys
import time
from pathlib import Path

JOB_S = 0.5
POLL_S = 0.1
library, role, url, directory = sys.argv[1:]
logging.basicConfig(level=logging.WARNING)


def job(name):
    Path(directory, "begun", name).touch()
    if role == "busy":
        time.sleep(JOB_S)


# Each library returns how to send a job to a queue, and how to work on a queue.


def celery():
    from celery import Celery

    app = Celery(broker=f"{url}?ssl_cert_reqs=required")
    task = app.task(name="job")(job)
    return (
        lambda queue, name: task.apply_async([name], queue=queue),
        lambda queue: app.worker_main(["worker", "-c", "1", "-Q", queue, "-n", queue, "--without-mingle"]),
    )


def rq():
    from redis import Redis
    from rq import Queue, Worker

    client = Redis.from_url(url, client_name=role)
    return (
        lambda queue, name: Queue(queue, connection=client).enqueue("__main__.job", name),
        lambda queue: Worker([queue], f"{role}-{os.getpid()}", connection=client).work(logging_level="WARNING"),
    )


def dramatiq():
    from dramatiq import Worker, actor
    from dramatiq.brokers.redis import RedisBroker

    broker = RedisBroker(url=url)
    actors = {queue: actor(job, actor_name=queue, queue_name=queue, broker=broker) for queue in ("idle", "busy")}

    def work(queue):
        worker = Worker(broker, queues={queue}, worker_threads=1)
        worker.start()
        worker.consumers[queue].join()

    return lambda queue, name: actors[queue].send(name), work


def huey():
    from huey import RedisHuey

    tasks = {queue: RedisHuey(queue, url=url).task()(job) for queue in ("idle", "busy")}
    return (
        lambda queue, name: tasks[queue](name),
        lambda queue: tasks[queue].huey.create_consumer(periodic=False).run(),
    )


def arq():
    import asyncio

    from arq import create_pool, func, run_worker
    from arq.connections import RedisSettings

    settings = RedisSettings.from_dsn(url)

    async def run(_, name):
        await asyncio.to_thread(job, name)

    async def send(queue, name):
        async with await create_pool(settings) as pool:
            await pool.enqueue_job("job", name, _queue_name=queue)

    return (
        lambda queue, name: asyncio.run(send(queue, name)),
        lambda queue: run_worker({"functions": [func(run, name="job")], "redis_settings": settings}, queue_name=queue),
    )


def produce(send):
    while True:
        for order in Path(directory, "orders").iterdir():
            try:
                send(order.stem, order.name)
                order.unlink()
            except Exception as error:  # noqa: BLE001
                print(repr(error), file=sys.stderr)
        time.sleep(POLL_S)


send, work = {"Celery": celery, "RQ": rq, "Dramatiq": dramatiq, "Huey": huey, "arq": arq}[library]()
if role == "producer":
    produce(send)
else:
    work(role)
