"""Django's cache and its sessions, unchanged. Prints "done" if everything is as with Redis."""

import sys
from concurrent.futures import ThreadPoolExecutor

import django
from django.conf import settings

settings.configure(
    SECRET_KEY="only for this test",
    CACHES={
        "default": {
            "BACKEND": "django.core.cache.backends.redis.RedisCache",
            "LOCATION": f"redis://127.0.0.1:{sys.argv[1]}",
        }
    },
)
django.setup()

from django.contrib.sessions.backends.cache import SessionStore  # noqa: E402
from django.core.cache import cache  # noqa: E402

assert cache.add("user", {"name": "Ada"}) and not cache.add("user", "somebody else")
assert cache.get("user") == {"name": "Ada"}
assert cache.get_or_set("hits", 0, timeout=None) == 0
with ThreadPoolExecutor(8) as threads:
    assert sorted(threads.map(lambda _: cache.incr("hits"), range(80))) == list(range(1, 81))
    assert sum(threads.map(lambda number: cache.add("lock", number), range(8))) == 1
assert cache.decr("hits", 30) == 50
assert cache.touch("user", 1000) and cache.touch("user", None) and not cache.touch("nobody")
assert cache.set_many({"a": 1, "b": [2]}, timeout=1000) == []
assert cache.get_many(["a", "b", "c"]) == {"a": 1, "b": [2]}
assert cache.incr_version("a") == 2 and cache.get("a", version=2) == 1 and not cache.has_key("a")
cache.delete_many(["b", "c"])
assert cache.delete("lock") and not cache.delete("b")

session = SessionStore()
session["cart"] = ["milk"]
session.create()
first_key = session.session_key
assert SessionStore(first_key)["cart"] == ["milk"]
session.cycle_key()
assert not session.exists(first_key) and SessionStore(session.session_key)["cart"] == ["milk"]
second_key = session.session_key
session.flush()
assert "cart" not in SessionStore(second_key)

cache.clear()
assert cache.get_many(["user", "hits"]) == {}
print("done")
