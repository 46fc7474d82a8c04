"""Huey's calls that grow with the backlog."""

from datetime import datetime

from huey import RedisHuey
from runner import DAY_SECONDS, PATIENT_URL, STATE, run

huey = RedisHuey("mails", url=PATIENT_URL, acks=STATE in ("leased", "dead"), lease_timeout=0.001)
storage = huey.storage


@huey.task()
def mail(address):
    return f"sent to {address}"


def add():
    result = mail.schedule(["ada@example.com"], delay=DAY_SECONDS) if STATE == "delayed" else mail("ada@example.com")
    if STATE in ("delayed", "finished"):
        huey.execute(huey.dequeue())
    elif storage.acks:
        receipt = huey.dequeue().receipt
        while STATE == "dead" and not storage.dlq_size():
            pass
        return receipt
    return result.id


counts = {
    "waiting": huey.pending_count,
    "delayed": huey.scheduled_count,
    "finished": huey.result_count,
    "leased": lambda: storage.conn.zcard(storage.lease_key),
    "dead": storage.dlq_size,
}
calls = {
    "flush": huey.flush,
    "pending": huey.pending,
    "scheduled": huey.scheduled,
    "read_schedule": lambda: huey.read_schedule(datetime.fromisoformat("2100-01-01")),
    "all_results": huey.all_results,
    # Like each dequeue, it first moves all expired leases to the dead letters.
    "dlq_size": storage.dlq_size,
    "dlq_items": storage.dlq_items,
    "dlq_requeue": storage.dlq_requeue,
    "flush_dlq": storage.flush_dlq,
}
run(add, counts[STATE], calls)
