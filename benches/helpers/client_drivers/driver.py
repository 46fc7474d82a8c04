"""Calls one Python client for benches/clients. The arguments are `blocking` or `asyncio`, and a URL of HTTP or Redis.

A line of input is a trial: `get` or `put`, the number of callers, and the seconds. A line of output is its result:
the calls, the seconds, and the CPU seconds. Every caller has keys of its own, which benches/clients has filled.
"""

import asyncio
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import dkvs
import redis
import redis.asyncio

VALUE = b"v" * 100
KEYS_PER_CALLER = 100


class Blocking:
    def __init__(self, url: str) -> None:
        self.client = dkvs.Client(url) if url.startswith("http") else redis.Redis.from_url(url)

    def get(self, key: str) -> None:
        value = self.client.get(key).value if isinstance(self.client, dkvs.Client) else self.client.get(key)
        assert value == VALUE

    def put(self, key: str) -> None:
        if isinstance(self.client, dkvs.Client):
            self.client.put(key, VALUE)
        else:
            self.client.set(key, VALUE)

    def run(self, operation: str, callers: int, end: float) -> int:
        call = self.get if operation == "get" else self.put

        def repeat(caller: int) -> int:
            calls = 0
            while time.monotonic() < end:
                call(f"{caller}:{calls % KEYS_PER_CALLER}")
                calls += 1
            return calls

        with ThreadPoolExecutor(callers) as threads:
            return sum(threads.map(repeat, range(callers)))


class Asyncio:
    def __init__(self, url: str) -> None:
        self.client = dkvs.AsyncClient(url) if url.startswith("http") else redis.asyncio.Redis.from_url(url)
        self.runner = asyncio.Runner()

    async def get(self, key: str) -> None:
        if isinstance(self.client, dkvs.AsyncClient):
            assert (await self.client.get(key)).value == VALUE
        else:
            assert await self.client.get(key) == VALUE

    async def put(self, key: str) -> None:
        if isinstance(self.client, dkvs.AsyncClient):
            await self.client.put(key, VALUE)
        else:
            await self.client.set(key, VALUE)

    def run(self, operation: str, callers: int, end: float) -> int:
        call = self.get if operation == "get" else self.put

        async def repeat(caller: int) -> int:
            calls = 0
            while time.monotonic() < end:
                await call(f"{caller}:{calls % KEYS_PER_CALLER}")
                calls += 1
            return calls

        async def gather() -> int:
            return sum(await asyncio.gather(*map(repeat, range(callers))))

        return self.runner.run(gather())


def main() -> None:
    form, url = sys.argv[1:]
    driver = Blocking(url) if form == "blocking" else Asyncio(url)
    for line in sys.stdin:
        operation, callers, seconds = line.split()
        began = time.monotonic()
        cpu_began = time.process_time()
        calls = driver.run(operation, int(callers), began + float(seconds))
        print(calls, time.monotonic() - began, time.process_time() - cpu_began, flush=True)


if __name__ == "__main__":
    main()
