"""RQ's calls that grow with the backlog."""

import logging
import time
from datetime import UTC, datetime

from redis import Redis
from rq import Queue, Retry, SimpleWorker
from rq.scheduler import RQScheduler
from runner import DAY_SECONDS, PATIENT_URL, STATE, run

logging.disable()
redis = Redis.from_url(PATIENT_URL)
queue = Queue("mails", connection=redis)
registry = {
    "due": queue.scheduled_job_registry,
    "started": queue.started_job_registry,
    "finished": queue.finished_job_registry,
    "failed": queue.failed_job_registry,
}.get(STATE)


def add():
    if STATE == "due":
        return queue.enqueue_at(datetime.now(UTC), "math.sqrt", 4).id
    number = -1 if STATE == "failed" else 4
    retry = Retry(1) if STATE == "started" else None
    job = queue.enqueue("math.sqrt", number, job_timeout=DAY_SECONDS, result_ttl=DAY_SECONDS, retry=retry)
    if STATE == "waiting":
        return job.id
    queue.pop_job_id()
    worker = SimpleWorker([queue], connection=redis)
    if STATE == "started":
        worker.prepare_execution(job)
        worker.prepare_job_execution(job)
    else:
        worker.execute_job(job, queue)
    return job.id


def count():
    return queue.count if registry is None else redis.zcard(registry.key)


def enqueue_scheduled_jobs():
    scheduler = RQScheduler([queue], connection=redis)
    scheduler.acquire_locks()
    while count():
        scheduler.enqueue_scheduled_jobs()


def requeue():
    for job_id in registry.get_job_ids():
        registry.requeue(job_id)


calls = {
    "empty": queue.empty,
    "cleanup": lambda: registry.cleanup(time.time() + 1_000 * DAY_SECONDS),
    "get_job_ids": lambda: (queue if registry is None else registry).get_job_ids(),
    "fetch_many": lambda: queue.job_class.fetch_many(queue.get_job_ids(), redis),
    "enqueue_scheduled_jobs": enqueue_scheduled_jobs,
    "get_jobs": queue.get_jobs,
    "requeue": requeue,
}
run(add, count, calls)
