"""A session of redis-py. Prints "done" if everything is as in Redis."""

import sys
import time

import redis

for protocol in (2, 3):
    r = redis.Redis(port=int(sys.argv[1]), protocol=protocol, decode_responses=True)
    r.flushall()
    assert r.ping()
    assert r.set("name", "Ada")
    assert r.get("name") == "Ada"
    # The test's servers have clocks that stand still, so the time that this program took to start is missing.
    assert r.setex("session", 10000, "x") and 9000 <= r.ttl("session") <= 10000
    assert r.expireat("name", 33177117420) and r.expiretime("name") == 33177117420
    assert r.pexpireat("name", 33177117420000) and r.pexpiretime("name") == 33177117420000
    assert r.persist("name") and r.ttl("name") == -1
    assert r.getex("name", ex=5000) == "Ada" and 4000 <= r.ttl("name") <= 5000
    assert r.mset({"a": "1", "b": "2"}) and r.mget("a", "b", "c") == ["1", "2", None]
    assert r.exists("a", "a", "c") == 2
    assert sorted(r.keys("?")) == ["a", "b"]
    assert sorted(r.scan_iter(match="?", count=1)) == ["a", "b"]
    assert r.dbsize() == 4
    assert r.delete("a", "b", "c") == 2
    assert r.type("name") == "string" and r.type("a") == "none"
    assert r.getrange("name", 1, -1) == "da" and r.strlen("name") == 3
    assert r.randomkey() in ("name", "session")
    assert r.info()["redis_version"] == "7.2.0"
    assert r.config_get("save") == {"save": ""}
    assert r.client_setname("me") and r.client_getname() == "me"
    assert [client for client in r.client_list() if client["name"] == "me"]
    assert abs(r.time()[0] - time.time()) < 60
    with r.pipeline(transaction=True) as p:
        assert p.get("name").strlen("name").execute() == ["Ada", 3]
    with r.pipeline(transaction=False) as p:
        for number in range(1000):
            p.set(f"many:{number}", number)
        assert all(p.execute())
    assert r.mget(f"many:{number}" for number in range(1000)) == [str(number) for number in range(1000)]
    assert r.incr("counter") == 1
    binary = redis.Redis(port=int(sys.argv[1]), protocol=protocol)
    every = bytes(range(256)) * 10_000
    assert binary.set(every[:256], every) and binary.get(every[:256]) == every
print("done")
