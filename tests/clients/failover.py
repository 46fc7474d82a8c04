"""Counts with redis-py until SIGTERM. tests/features/redis_clients/failover_tier2.rs describes the arguments and the output."""

import json
import signal
import sys
import time
from itertools import pairwise

import redis
from redis.cluster import ClusterNode


def through_sentinel(servers, credential):
    options = {"socket_timeout": 0.5, "socket_connect_timeout": 0.5, "password": credential}
    sentinel = redis.Sentinel(servers, sentinel_kwargs=options, **options)
    client = sentinel.master_for("mymaster")
    return client


def with_defaults(servers, credential):
    options = {"password": credential}
    return redis.Sentinel(servers, sentinel_kwargs=options, **options).master_for("mymaster")


def through_haproxy(servers, credential):
    # Without a timeout, only the proxy can free this client from a frozen server.
    return redis.Redis(*servers[0], password=credential, socket_timeout=None)


def through_cluster(servers, credential):
    options = {"socket_timeout": 0.5, "socket_connect_timeout": 0.5, "password": credential}
    client = redis.RedisCluster(startup_nodes=[ClusterNode(*server) for server in servers], **options)
    return client


def present_server():
    return client.get_node_from_key(key).name if mode.endswith("cluster") else client.client_info()["laddr"]


mode, key, credential, *addresses = sys.argv[1:]
servers = [(host, int(port)) for host, port in (address.split(":") for address in addresses)]
modes = {
    "redis-py": through_sentinel,
    "redis-py at defaults": with_defaults,
    "redis-py cluster": through_cluster,
    "HAProxy": through_haproxy,
}
client = modes[mode](servers, credential)
signals = []
signal.signal(signal.SIGTERM, lambda number, _: signals.append(number))

sums, times, errors, server = [], [], [], None
while not signals:
    try:
        sums.append(client.incr(key))
        times.append(time.monotonic())
        if len(sums) % 5 == 0 and (now := present_server()) != server:
            print("moves to" if server else "uses", now, file=sys.stderr, flush=True)
            server = now
    except redis.RedisError as error:
        errors.append(repr(error))
    time.sleep(0.02)
gap = max(later - earlier for earlier, later in pairwise(times))
print(json.dumps({"sums": sums, "errors": errors, "gap_ms": round(1000 * gap)}))
