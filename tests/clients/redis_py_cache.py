"""The client-side cache of redis-py. Arguments: the addresses of front ends. Prints "done" if the manual is right."""

import sys

import redis
from redis.cache import CacheConfig


def connect(address: str, cache_config: CacheConfig | None = None) -> redis.Redis:
    return redis.Redis.from_url(f"redis://{address}", protocol=3, cache_config=cache_config, socket_timeout=60)


def reads(client: redis.Redis) -> int:
    """How many GETs have reached the client's server."""
    return int(client.info("commandstats")["cmdstat_get"]["calls"])


try:
    connect(sys.argv[1], CacheConfig()).ping()
    raise AssertionError("redis-py accepts this version of Redis now, so the manual is out of date")
except redis.ConnectionError as error:
    assert "Redis 7.4 or later" in str(error), error

redis.connection.CacheProxyConnection.MIN_ALLOWED_VERSION = "7.2.0"

cached, other = connect(sys.argv[1], CacheConfig()), connect(sys.argv[-1])
for number in range(50):
    cached.set("own", number)
    assert cached.get("own") == b"%d" % number

assert cached.get("color") is None
for color in [b"green", b"blue"]:
    other.set("color", color)
    while cached.get("color") != color:
        other.ping()

before = reads(cached)
for _ in range(100):
    other.incr("unrelated")
    assert cached.get("color") == b"blue"
# A key may also be invalidated without a change.
assert reads(cached) - before < 10
print("done")
