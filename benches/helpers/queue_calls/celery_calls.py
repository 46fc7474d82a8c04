"""The calls of Celery's broker that grow with the backlog."""

from celery import Celery
from runner import DAY_SECONDS, STATE, URL, run

application = Celery(broker=URL)
application.conf.broker_transport_options = {"socket_timeout": DAY_SECONDS, "visibility_timeout": 0}
channel = application.connection_for_write().default_channel


def add():
    task = application.send_task("mail", ["ada@example.com"])
    return channel.basic_get("celery").delivery_tag if STATE == "reserved" else task.id


def count():
    return channel.client.zcard("unacked_index") if STATE == "reserved" else channel.client.llen("celery")


calls = {
    "purge": application.control.purge,
    "restore_visible": lambda: channel.qos.restore_visible(start=None, num=None),
}
run(add, count, calls)
