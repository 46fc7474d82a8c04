"""The client for asyncio. The classes in `_blocking` document the calls."""

import asyncio
import functools
import os
from collections.abc import AsyncIterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager, suppress
from os import PathLike
from typing import TYPE_CHECKING, Self, Unpack

from ._arguments import Data, to_bytes
from ._blocking_transport import BlockingTransport
from ._errors import ClosedError, LockLostError
from ._failover import Servers
from ._http import CONNECTIONS_MAX, Lane
from ._items import DeleteRangeOptions, Item, ItemSteps, NewItems, Page, RangeOptions, after_page, range_to_delete
from ._keys import Change, Got, Keys, Merge, ReadOptions, Scope, UpdateOptions, WriteOptions
from ._locks import FREE_AGAIN_AFTER, Lease, Lock
from ._merging import MergingOptions, MergingSteps, NewFields
from ._registers import Conditions, RegisterSteps, SetOptions, Versioned

if TYPE_CHECKING:
    from ._asyncio_transport import AsyncioTransport

CANCELLED_FREE_SECONDS = 0.25
"""How long a cancelled task waits until its lock is freed. A thread does the rest."""


class AsyncQuorumKeys:
    """`QuorumKeys` for asyncio."""

    def __init__(self, keys: Keys, transport: "AsyncioTransport") -> None:
        self._keys = keys
        self._transport = transport
        self._run = transport.run

    async def get(self, key: Data, *, after: str | None = None, **options: Unpack[ReadOptions]) -> Got:
        return await self._run(self._keys.get(key, after, options))

    async def put(self, key: Data, value: Data, *, context: str | None = None, **options: Unpack[WriteOptions]) -> str:
        return await self._run(self._keys.write(key, to_bytes(value), context, options))

    async def delete(self, key: Data, *, context: str | None = None, **options: Unpack[WriteOptions]) -> str:
        return await self._run(self._keys.write(key, None, context, options))

    async def update(self, key: Data, change: Change, merge: Merge, **options: Unpack[UpdateOptions]) -> bytes | None:
        return await self._run(self._keys.update(key, change, merge, options))

    async def watch(self, key: Data, *, after: str | None = None, **options: Unpack[ReadOptions]) -> AsyncIterator[Got]:
        with suppress(ClosedError):
            while True:
                got = await self._run(self._keys.next(key, after, options))
                after = got.cursor
                yield got


class AsyncClient(AsyncQuorumKeys):
    """`Client` for asyncio, in any number of event loops. The outcome of a write that is cancelled is unknown."""

    def __init__(
        self,
        urls: str | Sequence[str],
        *,
        credential: str | None = None,
        ca_file: str | PathLike[str] | None = None,
        scope: Scope | None = None,
        timeout: float = 10.0,
    ) -> None:
        # aiohttp is slow to import, and a program with only the blocking client should not pay for that.
        from ._asyncio_transport import AsyncioTransport

        self._servers = Servers(urls, credential, ca_file, timeout)
        self._blocking = BlockingTransport(self._servers)
        super().__init__(Keys(self._servers, scope), AsyncioTransport(self._servers))

    def items(self, partition_key: Data) -> "AsyncItems":
        return AsyncItems(ItemSteps(self._keys, partition_key), self._transport)

    def merging(self, key: Data, **options: Unpack[MergingOptions]) -> "AsyncMergingKey":
        return AsyncMergingKey(self, MergingSteps(self._keys, key, options))

    def register(self, key: Data, *, db: int = 1) -> "AsyncRegister":
        return AsyncRegister(self, RegisterSteps(self._servers, key, db))

    @asynccontextmanager
    async def lock(
        self, name: Data, *, ttl: float = 10.0, wait: float | None = None, db: int = 1
    ) -> AsyncIterator[Lock]:
        """As `Client.lock`, but a lost lock cancels its block, which then raises `LockLostError`."""
        lease = Lease(self._servers, name, db, ttl, wait)
        limit = asyncio.timeout(None)
        try:
            lock = await self._run(lease.take())
            async with limit:
                renewing = asyncio.create_task(self._renew(lease, limit))
                try:
                    yield lock
                finally:
                    renewing.cancel()
        except TimeoutError:
            if not limit.expired():
                raise
        finally:
            has_lasted = lease.end()
            was_there = await self._free(lease)
        if limit.expired() or not (has_lasted and was_there):
            raise LockLostError("the lock was lost before the end of its block")

    async def aclose(self) -> None:
        self._blocking.close()
        await self._transport.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *exception: object) -> None:
        await self.aclose()

    async def _free(self, lease: Lease) -> bool:
        loop = asyncio.get_running_loop()
        task = asyncio.current_task()
        is_done = False
        try:
            async with asyncio.timeout(CANCELLED_FREE_SECONDS if task and task.cancelling() else None):
                was_there = self._servers.is_closed or await self._run(lease.free())
            is_done = not self._servers.is_closed
            return was_there
        except TimeoutError:
            return True
        finally:
            # A cancel scope of anyio cancels every `await`, and the end of `asyncio.run` even a shielded task. Neither
            # stops a thread, and the process waits for it before it exits.
            if not is_done:
                self._free_on_a_thread(lease)
            if lease.has_unanswered_claim:
                for seconds in FREE_AGAIN_AFTER:
                    loop.call_later(seconds, self._free_on_a_thread, lease)

    def _free_on_a_thread(self, lease: Lease) -> None:
        with suppress(RuntimeError):  # The process is exiting, so the lock ends with its lease.
            _freeing_threads(os.getpid()).submit(self._blocking.run, lease.free())

    async def _renew(self, lease: Lease, limit: asyncio.Timeout) -> None:
        loop = asyncio.get_running_loop()
        while not limit.expired():
            limit.reschedule(loop.time() + max(0.0, lease.seconds_left()))
            if lease.seconds_left() <= 0:
                return
            await asyncio.sleep(max(0.0, lease.seconds_to_renewal()))
            await self._run(lease.renew())


class AsyncItems(AsyncQuorumKeys):
    """`Items` for asyncio."""

    def __init__(self, steps: ItemSteps, transport: "AsyncioTransport") -> None:
        super().__init__(steps.keys, transport)
        self._steps = steps

    async def range(self, **options: Unpack[RangeOptions]) -> AsyncIterator[Item]:
        rest: RangeOptions | None = options
        while rest is not None:
            page = await self.page(**rest)
            for item in page.items:
                yield item
            rest = after_page(rest, len(page.items), page.next)

    async def page(self, **options: Unpack[RangeOptions]) -> Page:
        return await self._run(self._steps.page(options))

    async def put_many(self, items: NewItems, **options: Unpack[WriteOptions]) -> None:
        await self._run(self._steps.put_many(items, options))

    async def delete_range(self, **options: Unpack[DeleteRangeOptions]) -> int:
        return await self._run(self._steps.delete_range(range_to_delete(options)))


class AsyncMergingKey:
    """`MergingKey` for asyncio."""

    def __init__(self, client: AsyncClient, steps: MergingSteps) -> None:
        self._client = client
        self._steps = steps

    async def add(self, amount: int = 1) -> int:
        return await self._client._run(self._steps.add(amount))

    async def count(self) -> int:
        return await self._client._run(self._steps.count())

    async def add_members(self, *members: Data) -> int:
        return await self._client._run(self._steps.add_members(members))

    async def remove_members(self, *members: Data) -> int:
        return await self._client._run(self._steps.remove_members(members))

    async def members(self) -> list[bytes]:
        return await self._client._run(self._steps.members())

    async def set_fields(self, fields: NewFields) -> int:
        return await self._client._run(self._steps.set_fields(fields))

    async def add_to_field(self, field: Data, amount: int = 1) -> int:
        return await self._client._run(self._steps.add_to_field(field, amount))

    async def remove_fields(self, *fields: Data) -> int:
        return await self._client._run(self._steps.remove_fields(fields))

    async def fields(self) -> dict[bytes, bytes]:
        return await self._client._run(self._steps.fields())

    async def delete(self) -> bool:
        return await self._client._run(self._steps.delete())


class AsyncRegister:
    """`Register` for asyncio."""

    def __init__(self, client: AsyncClient, steps: RegisterSteps) -> None:
        self._client = client
        self._steps = steps

    async def get(self) -> Versioned:
        return await self._client._run(self._steps.get())

    async def set(self, value: Data, **options: Unpack[SetOptions]) -> int:
        return await self._client._run(self._steps.set(value, options))

    async def add(self, amount: int = 1, **options: Unpack[SetOptions]) -> int:
        return await self._client._run(self._steps.add(amount, options))

    async def delete(self, **conditions: Unpack[Conditions]) -> bool:
        return await self._client._run(self._steps.delete(conditions))

    async def update(self, change: Change, *, ttl: float | None = None) -> bytes | None:
        return await self._client._run(self._steps.update(change, ttl))

    async def watch(self, *, after: int | None = None) -> AsyncIterator[Versioned]:
        with suppress(ClosedError):
            while True:
                found = await self._client._run(self._steps.next(after))
                after = found.version
                yield found


@functools.cache
def _freeing_threads(process: int) -> ThreadPoolExecutor:
    """A frozen server holds these up, so they are not the loop's own. Each process needs new ones."""
    return ThreadPoolExecutor(CONNECTIONS_MAX[Lane.LEASES], "dkvs-free")
