"""The commands of a consumer group that grow with the backlog."""

from uuid import uuid4

from redis import Redis
from runner import CALL, PATIENT_URL, STATE, run

BATCH = 2_000
redis = Redis.from_url(PATIENT_URL, protocol=2)


def add():
    job_id = str(uuid4())
    redis.xadd("mails", {"job": job_id, "to": "ada@example.com"})
    return job_id


def read(count=None):
    streams = redis.xreadgroup("senders", "first", {"mails": ">"}, count)
    return streams[0][1] if streams else []


def read_all(count=None):
    entries = []
    while more := read(count):
        entries += more
    return entries


def count():
    if STATE == "waiting":
        return redis.xlen("mails")
    consumers = redis.xinfo_consumers("mails", "senders") if redis.xinfo_groups("mails") else []
    return sum(consumer["pending"] for consumer in consumers if consumer["name"] == b"first")


def pending():
    return redis.xpending_range("mails", "senders", "-", "+", 1 << 30)


def claim_all():
    cursor = None
    while cursor != b"0-0":
        cursor, _, _ = redis.xautoclaim("mails", "senders", "second", 0, cursor or "0-0", count=1_000_000)


if CALL:
    redis.xgroup_create("mails", "senders", id="0")
    if STATE == "pending":
        read_all(BATCH)
calls = {
    "xrange": lambda: redis.xrange("mails"),
    "xreadgroup": read_all,
    "xtrim": lambda: redis.xtrim("mails", maxlen=100, approximate=False),
    "xpending": pending,
    "xautoclaim": claim_all,
    "xack": lambda: redis.xack("mails", "senders", *(entry["message_id"] for entry in pending())),
    "delconsumer": lambda: redis.xgroup_delconsumer("mails", "senders", "first"),
    "destroy": lambda: redis.xgroup_destroy("mails", "senders"),
}
run(add, count, calls)
