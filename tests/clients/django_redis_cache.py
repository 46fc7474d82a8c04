"""django-redis on two front ends. Arguments: their addresses. Prints "done" if everything is as with Redis."""

import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import django
from django.conf import settings
from django.contrib.sessions.backends.cache import SessionStore
from django.core.cache import caches

settings.configure(
    SECRET_KEY="only for this test",
    CACHES={
        name: {
            "BACKEND": "django_redis.cache.RedisCache",
            "LOCATION": f"redis://{address}",
            "OPTIONS": {"SOCKET_TIMEOUT": 60},
        }
        for name, address in [("default", sys.argv[1]), ("other", sys.argv[-1])]
    },
)
django.setup()
cache, other = caches["default"], caches["other"]

assert cache.add("user", {"name": "Ada"}, timeout=1000) and not other.add("user", "somebody else")
assert other.get("user") == {"name": "Ada"} and 0 < other.ttl("user") <= 1000
assert cache.persist("user") and other.ttl("user") is None
cache.set_many({"page:1": "a", "page:2": ["b"], "menu": "c"})
assert other.get_many(["page:1", "page:2", "page:3"]) == {"page:1": "a", "page:2": ["b"]}
assert sorted(other.keys("page:*")) == ["page:1", "page:2"]
assert cache.delete_pattern("page:*") == 2
assert other.get_many(["page:1", "page:2", "menu"]) == {"menu": "c"}

# If its script is refused, incr falls back to GET and SET. Only concurrent calls show that.
cache.set("hits", 0)
with ThreadPoolExecutor(8) as threads:
    sums = threads.map(lambda number: (cache, other)[number % 2].incr("hits"), range(80))
    assert sorted(sums) == list(range(1, 81))
assert cache.decr("hits", 30) == 50
with suppress(ValueError):
    cache.incr("nothing")
    raise AssertionError("a missing key was incremented")

with cache.lock("report", timeout=1000):
    assert not other.lock("report").acquire(blocking=False)
assert other.lock("report").acquire(blocking=False)

session = SessionStore()
session["cart"] = ["milk"]
session.create()
first_key = session.session_key
assert other.get(session.cache_key) == {"cart": ["milk"]}
session.cycle_key()
second_key = session.session_key
assert not session.exists(first_key) and SessionStore(second_key)["cart"] == ["milk"]
session.flush()
assert "cart" not in SessionStore(second_key)
print("done")
