"""RQ, with a worker at each front end. Arguments: their URLs. Prints "done" if everything is as with
Redis."""

import multiprocessing
import sys

from redis import Redis
from rq import Queue, Retry, Worker, get_current_job
from rq.job import Job
from rq.results import Result

WAIT_SECONDS = 60


def connect(url: str) -> Queue:
    return Queue(connection=Redis.from_url(url, socket_timeout=None))


def work(url: str) -> None:
    queue = connect(url)
    Worker([queue], connection=queue.connection).work(logging_level="CRITICAL")


def fail_once() -> str:
    job = get_current_job()
    assert job
    if job.connection.incr(f"attempts:{job.id}") == 1:
        raise ValueError("this failure is planned")
    return "recovered"


def first_result(job: Job) -> Result:
    """Blocks on the stream of the job's results."""
    result = job.latest_result(timeout=WAIT_SECONDS)
    assert result, f"{job} is {job.get_status()}"
    return result


def main() -> None:
    context = multiprocessing.get_context("fork")
    workers = [context.Process(target=work, args=(url,), daemon=True) for url in sys.argv[1:]]
    queues = [connect(url) for url in sys.argv[1:]]
    queue = queues[0]
    retried = queue.enqueue("__main__.fail_once", retry=Retry(max=1))
    dependent = queue.enqueue(abs, -7, depends_on=retried)
    assert dependent.is_deferred
    for worker in workers:
        worker.start()

    jobs = [queues[number % len(queues)].enqueue(pow, number, 2) for number in range(9)]
    assert [first_result(job).return_value for job in jobs] == [number**2 for number in range(9)]
    assert first_result(dependent).return_value == 7
    assert retried.return_value(refresh=True) == "recovered"

    failed = queue.enqueue("__main__.fail_once")
    assert "this failure is planned" in (first_result(failed).exc_string or "")
    assert queue.failed_job_registry.get_job_ids() == [failed.id]
    follower = queue.enqueue(abs, -8, depends_on=failed)
    queue.failed_job_registry.requeue(failed.id)
    assert first_result(follower).return_value == 8
    assert [result.type for result in failed.results()] == [Result.Type.SUCCESSFUL, Result.Type.FAILED]

    for worker in workers:
        worker.kill()
        worker.join()
    assert all(len(job.results()) == 1 for job in jobs)
    assert (queue.count, queue.failed_job_registry.count, queue.finished_job_registry.count) == (0, 0, 13)
    print("done")


main()
