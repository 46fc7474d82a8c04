"""A session, a counter and a lock with redis-py. Arguments: the Redis address of each server."""

import os
import sys
from typing import Any

import redis

addresses = sys.argv[1:] or ["127.0.0.1:6379"]
servers = [(host, int(port)) for host, _, port in (address.rpartition(":") for address in addresses)]
options: dict[str, Any] = {"socket_timeout": 2, "password": os.environ.get("DKVS_CREDENTIAL")}
if authority := os.environ.get("DKVS_CA"):
    options |= {"ssl": True, "ssl_ca_certs": authority}

# Every server is also a sentinel, so the client moves to another one when its own fails.
sentinel = redis.Sentinel(servers, sentinel_kwargs=options, decode_responses=True, **options)
client: redis.Redis = sentinel.master_for("mymaster")

client.set("session:42", "alice", ex=1800)
print("session:", client.get("session:42"))

print("orders:", client.incr("orders"))

# The lock expires if its holder dies.
with client.lock("lock:invoices", timeout=30, blocking_timeout=5):
    print("lock: taken")
