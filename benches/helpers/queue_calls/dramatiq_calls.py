"""Dramatiq's calls that grow with the backlog."""

from dramatiq import Message
from dramatiq.brokers.redis import MAINTENANCE_SCALE, RedisBroker
from runner import DAY_SECONDS, PATIENT_URL, STATE, run

RESERVED = "dramatiq:__acks__.worker.mails"


def connect(name, **options):
    broker = RedisBroker(url=PATIENT_URL, **options)
    broker.broker_id = name
    return broker


worker = connect("worker", maintenance_chance=0)
redis = worker.client


def add():
    delay = 1_000 * DAY_SECONDS if STATE == "delayed" else None
    message = worker.enqueue(Message("mails", "mail", ("ada@example.com",), {}, {}), delay=delay)
    message_id = message.options["redis_message_id"]
    if STATE in ("reserved", "dead"):
        worker.do_fetch("mails", 1)
    if STATE == "dead":
        worker.do_nack("mails", message_id)
    return message_id


def maintain():
    """Any call may carry the maintenance. For this one, all other workers are dead, and all dead letters are old."""
    other = connect("other", maintenance_chance=MAINTENANCE_SCALE, heartbeat_timeout=1, dead_message_ttl=1)
    other.do_qsize("mails")


counts = {
    "waiting": lambda: redis.llen("dramatiq:mails"),
    "delayed": lambda: redis.llen("dramatiq:mails.DQ"),
    "reserved": lambda: redis.scard(RESERVED),
    "dead": lambda: redis.zcard("dramatiq:mails.XQ"),
}
calls = {
    "flush": lambda: worker.flush("mails"),
    "maintenance": maintain,
    # A worker that stops returns its messages in this way.
    "requeue": lambda: worker.do_requeue("mails", *redis.smembers(RESERVED)),
}
run(add, counts[STATE], calls)
