"""Makes the calls that `stories.py` asks for, with the Python client: `puppet.py blocking` or `puppet.py asyncio`.

Each line of stdin is `[call, arguments, options]`, and gets a line with `result` or `error`. Bytes are Latin-1 text.
"""

import asyncio
import dataclasses
import inspect
import json
import sys
from concurrent.futures import ThreadPoolExecutor

import dkvs

IS_ASYNC = sys.argv[1] == "asyncio"


async def done(result):
    return await result if inspect.isawaitable(result) else result


def union(values):
    return b",".join(sorted({item for value in values for item in value.split(b",")}))


class Puppet:
    def connect(self, urls, **options):
        self.client = (dkvs.AsyncClient if IS_ASYNC else dkvs.Client)(urls, **options)

    def key(self, call, *data, **options):
        return getattr(self.client, call)(*(text.encode("latin-1") for text in data), **options)

    def item(self, call, partition_key, *data, **options):
        items = self.client.items(partition_key.encode("latin-1"))
        bounds = {name: options[name].encode("latin-1") for name in ("prefix", "min", "below") if name in options}
        return getattr(items, call)(*(text.encode("latin-1") for text in data), **options | bounds)

    def put_many(self, partition_key, values, **options):
        return self.client.items(partition_key).put_many(values, **options)

    async def range(self, partition_key, **options):
        items = self.item("range", partition_key, **options)
        items = [item async for item in items] if IS_ASYNC else items
        return [[item.sort_key, item.siblings] for item in items]

    async def merging(self, call, key, *arguments, **options):
        result = await done(getattr(self.client.merging(key, **options), call)(*arguments))
        return list(result.items()) if isinstance(result, dict) else result

    def register(self, call, name, *arguments, **options):
        return getattr(self.client.register(name), call)(*arguments, **options)

    def operation(self):
        return dkvs.new_operation()

    async def value(self, key):
        return (await done(self.client.get(key))).value

    def append(self, key, item):
        """Not idempotent: an item that is added twice shows."""
        return self.client.update(key, lambda old: (old + b"," if old else b"") + item.encode(), union)

    def touch(self, kind, name, **options):
        if kind == "register":
            return self.client.register(name).update(lambda _: "seen", **options)
        keys = self.client if kind == "key" else self.client.items(name)
        return keys.update(name, lambda _: "seen", union, **options)

    def clear(self, key):
        return self.client.update(key, lambda _: None, union, r=3, w=3, ttl=60)

    async def count(self, call, name, times, workers):
        register = self.client.register(name)
        once = register.add if call == "add" else lambda: register.update(lambda old: str(int(old or 0) + 1))
        if not IS_ASYNC:
            with ThreadPoolExecutor(workers) as pool:
                return list(pool.map(lambda _: once(), range(times * workers)))

        async def work():
            return [await once() for _ in range(times)]

        return [result for results in await asyncio.gather(*(work() for _ in range(workers))) for result in results]

    def watch(self, kind, name, **options):
        self.states = (
            self.client.watch(name, **options) if kind == "key" else self.client.register(name).watch(**options)
        )

    def next(self):
        return anext(self.states) if IS_ASYNC else next(self.states)

    async def lock(self, name, **options):
        taken, self.end = asyncio.get_running_loop().create_future(), asyncio.Event()

        async def hold():
            if IS_ASYNC:
                async with self.client.lock(name, **options) as lock:
                    taken.set_result(lock)
                    await self.end.wait()
            else:
                with self.client.lock(name, **options) as lock:
                    taken.set_result(lock)
                    await self.end.wait()

        self.holding = asyncio.create_task(hold())
        await asyncio.wait([taken, self.holding], return_when=asyncio.FIRST_COMPLETED)
        self.held = taken.result() if taken.done() else self.holding.result()
        return self.held.token

    def is_lost(self):
        return self.holding.done() if IS_ASYNC else self.held.is_lost

    async def unlock(self):
        self.end.set()
        await self.holding


def plain(value):
    return value.decode("latin-1") if isinstance(value, bytes) else dataclasses.asdict(value)


async def main():
    puppet = Puppet()
    while line := await asyncio.to_thread(sys.stdin.readline):
        call, arguments, options = json.loads(line)
        try:
            answer = {"result": await done(getattr(puppet, call)(*arguments, **options))}
        except (dkvs.DkvsError, TypeError) as error:
            kinds = " ".join(kind.__name__ for kind in type(error).__mro__)
            answer = {"error": kinds, "text": str(error), "operation": getattr(error, "operation", None)}
        print(json.dumps(answer, default=plain), flush=True)


asyncio.run(main())
