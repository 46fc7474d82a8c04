"""The Lock of redis-py, through all front ends. Arguments: their addresses. Prints "done" if it is as with Redis."""

import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import redis
from redis.exceptions import LockNotOwnedError

clients = [redis.Redis.from_url(f"redis://{address}", socket_timeout=60) for address in sys.argv[1:]]
first, second = clients[0], clients[-1]

held, rival = first.lock("job", timeout=1000), second.lock("job", timeout=1000)
assert held.acquire(blocking=False) and not rival.acquire(blocking=False)
assert held.owned() and rival.locked() and not rival.owned()
assert held.extend(5000) and 5000 < second.ttl("job") <= 6000
assert held.reacquire() and 0 < second.ttl("job") <= 1000
held.release()
assert not rival.locked()

# A holder whose time is up must not release the lock of the next one.
late = first.lock("job", timeout=0.05)
assert late.acquire(blocking=False) and rival.acquire(blocking_timeout=60)
with suppress(LockNotOwnedError):
    late.release()
    raise AssertionError("an expired lock was released")
assert rival.owned()
rival.release()


def deposit(number):
    client = clients[number % len(clients)]
    with client.lock("account", timeout=1000, sleep=0.02, blocking_timeout=60):
        balance = int(client.get("balance") or 0)
        # Without the lock, others would read the same balance meanwhile.
        time.sleep(0.002)
        client.set("balance", balance + 1)


with ThreadPoolExecutor(6) as threads:
    list(threads.map(deposit, range(30)))
assert first.get("balance") == b"30"
print("done")
