"""The client for programs without asyncio."""

import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from os import PathLike
from typing import Self, Unpack

from ._arguments import Data, to_bytes
from ._blocking_transport import BlockingTransport
from ._errors import ClosedError, LockLostError
from ._failover import Servers
from ._items import DeleteRangeOptions, Item, ItemSteps, NewItems, Page, RangeOptions, after_page, range_to_delete
from ._keys import Change, Got, Keys, Merge, ReadOptions, Scope, UpdateOptions, WriteOptions
from ._locks import FREE_AGAIN_AFTER, Lease, Lock
from ._merging import MergingOptions, MergingSteps, NewFields
from ._registers import Conditions, RegisterSteps, SetOptions, Versioned


class QuorumKeys:
    """The calls on a single quorum key, or a single item."""

    def __init__(self, keys: Keys, transport: BlockingTransport) -> None:
        self._keys = keys
        self._transport = transport
        self._run = transport.run

    def get(self, key: Data, *, after: str | None = None, **options: Unpack[ReadOptions]) -> Got:
        """Reads a quorum key. With the context of a write as `after`, the result is no older than that write."""
        return self._run(self._keys.get(key, after, options))

    def put(self, key: Data, value: Data, *, context: str | None = None, **options: Unpack[WriteOptions]) -> str:
        """Replaces the siblings of `context`, or without one all values. Returns the new context."""
        return self._run(self._keys.write(key, to_bytes(value), context, options))

    def delete(self, key: Data, *, context: str | None = None, **options: Unpack[WriteOptions]) -> str:
        """Deletes the siblings of `context`, or without one all values. Returns the new context."""
        return self._run(self._keys.write(key, None, context, options))

    def update(self, key: Data, change: Change, merge: Merge, **options: Unpack[UpdateOptions]) -> bytes | None:
        """Changes a quorum key without losing concurrent changes, and returns the new value.

        The expiry stays, unless `ttl` replaces it.

        `merge` makes one value of several siblings. `change` gets the value, or `None`, and returns the new one, or
        `None` to delete it. After a failure the same result is written again, so the change counts once if merging a
        value with an older one, or with itself, adds nothing.
        """
        return self._run(self._keys.update(key, change, merge, options))

    def watch(self, key: Data, *, after: str | None = None, **options: Unpack[ReadOptions]) -> Iterator[Got]:
        """Yields the present state, or the first after a cursor, and then each later one. It may skip states."""
        with suppress(ClosedError):
            while True:
                got = self._run(self._keys.next(key, after, options))
                after = got.cursor
                yield got


class Client(QuorumKeys):
    """A client of one cluster. Threads may share it, and it goes on working after a fork.

    `urls` names one HTTP front end or several. A request goes on to the next one when its own fails, for `timeout`
    seconds. `ca_file` has the authority of the servers' certificates. `scope` is the default of all requests.
    """

    def __init__(
        self,
        urls: str | Sequence[str],
        *,
        credential: str | None = None,
        ca_file: str | PathLike[str] | None = None,
        scope: Scope | None = None,
        timeout: float = 10.0,
    ) -> None:
        self._servers = Servers(urls, credential, ca_file, timeout)
        super().__init__(Keys(self._servers, scope), BlockingTransport(self._servers))

    def items(self, partition_key: Data) -> "Items":
        """The items of a partition key. They have nothing to do with a plain key of the same name."""
        return Items(ItemSteps(self._keys, partition_key), self._transport)

    def merging(self, key: Data, **options: Unpack[MergingOptions]) -> "MergingKey":
        """A quorum key as a counter, a set or a hash, whose concurrent changes merge."""
        return MergingKey(self, MergingSteps(self._keys, key, options))

    def register(self, key: Data, *, db: int = 1) -> "Register":
        """The register with this name in the namespace `db`. Redis clients see namespace 1 as database 101."""
        return Register(self, RegisterSteps(self._servers, key, db))

    @contextmanager
    def lock(self, name: Data, *, ttl: float = 10.0, wait: float | None = None, db: int = 1) -> Iterator[Lock]:
        """Holds a lock during a `with` block, while a thread renews its lease of `ttl` seconds.

        It raises `ConflictError` after `wait` seconds. A lost lock cannot interrupt the block: call `Lock.check` in
        it. The end of the block then raises `LockLostError` too.
        """
        lease = Lease(self._servers, name, db, ttl, wait)
        is_over = threading.Event()
        try:
            lock = self._run(lease.take())
            threading.Thread(target=self._renew, args=(lease, is_over), daemon=True).start()
            yield lock
        finally:
            is_over.set()
            has_lasted = lease.end()
            was_there = self._free(lease)
        if not (has_lasted and was_there):
            raise LockLostError("the lock was lost before the end of its block")

    def close(self) -> None:
        """Closes the connections, and ends all watches and waits for locks. Any thread may call it."""
        self._transport.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()

    def _free(self, lease: Lease) -> bool:
        was_there = self._run(lease.free())
        if lease.has_unanswered_claim:
            for seconds in FREE_AGAIN_AFTER:
                timer = threading.Timer(seconds, self._run, [lease.free()])
                timer.daemon = True
                timer.start()
        return was_there

    def _renew(self, lease: Lease, is_over: threading.Event) -> None:
        while lease.seconds_left() > 0 and not is_over.wait(max(0.0, lease.seconds_to_renewal())):
            self._run(lease.renew())


class Items(QuorumKeys):
    """The items of one partition key. Where a call takes a key, that is the sort key."""

    def __init__(self, steps: ItemSteps, transport: BlockingTransport) -> None:
        super().__init__(steps.keys, transport)
        self._steps = steps

    def range(self, **options: Unpack[RangeOptions]) -> Iterator[Item]:
        """Yields each item once, in the order of the sort keys. It is no snapshot."""
        rest: RangeOptions | None = options
        while rest is not None:
            page = self.page(**rest)
            yield from page.items
            rest = after_page(rest, len(page.items), page.next)

    def page(self, **options: Unpack[RangeOptions]) -> Page:
        """Reads the first items of a range, at most 1,000, and the cursor with which any client can go on."""
        return self._run(self._steps.page(options))

    def put_many(self, items: NewItems, **options: Unpack[WriteOptions]) -> None:
        """Replaces all values of each item. After an `UnknownOutcomeError` some may be written, and others not."""
        self._run(self._steps.put_many(items, options))

    def delete_range(self, **options: Unpack[DeleteRangeOptions]) -> int:
        """Deletes the items of a range, and returns their number. It is not atomic, and a concurrent put stays."""
        return self._run(self._steps.delete_range(range_to_delete(options)))


class MergingKey:
    """A counter, a set or a hash whose concurrent changes merge. The first change decides the type."""

    def __init__(self, client: Client, steps: MergingSteps) -> None:
        self._client = client
        self._steps = steps

    def add(self, amount: int = 1) -> int:
        """Adds to a counter, and returns the sum that its server has seen. Two clients may get the same."""
        return self._client._run(self._steps.add(amount))

    def count(self) -> int:
        """The sum of a counter. An absent one is 0."""
        return self._client._run(self._steps.count())

    def add_members(self, *members: Data) -> int:
        """Adds to a set, and counts the new members. An addition beats a concurrent removal."""
        return self._client._run(self._steps.add_members(members))

    def remove_members(self, *members: Data) -> int:
        """Removes from a set, and counts the members that were there."""
        return self._client._run(self._steps.remove_members(members))

    def members(self) -> list[bytes]:
        """The members of a set, sorted. Integers come first."""
        return self._client._run(self._steps.members())

    def set_fields(self, fields: NewFields) -> int:
        """Sets fields of a hash, and counts the new ones. Of concurrent values, the latest wins."""
        return self._client._run(self._steps.set_fields(fields))

    def add_to_field(self, field: Data, amount: int = 1) -> int:
        """Adds to the counter in a field, and returns its sum."""
        return self._client._run(self._steps.add_to_field(field, amount))

    def remove_fields(self, *fields: Data) -> int:
        """Removes fields, and counts those that were there."""
        return self._client._run(self._steps.remove_fields(fields))

    def fields(self) -> dict[bytes, bytes]:
        """The fields of a hash, with their values."""
        return self._client._run(self._steps.fields())

    def delete(self) -> bool:
        """Returns whether the key had a value. Members that are added concurrently stay."""
        return self._client._run(self._steps.delete())


class Register:
    """A linearizable key. A change whose condition does not hold raises `ConflictError`."""

    def __init__(self, client: Client, steps: RegisterSteps) -> None:
        self._client = client
        self._steps = steps

    def get(self) -> Versioned:
        return self._client._run(self._steps.get())

    def set(self, value: Data, **options: Unpack[SetOptions]) -> int:
        """Replaces the value and its expiry. Returns the new version."""
        return self._client._run(self._steps.set(value, options))

    def add(self, amount: int = 1, **options: Unpack[SetOptions]) -> int:
        """Adds to a counter, and returns the sum. `ttl` applies only if the counter has no expiry yet."""
        return self._client._run(self._steps.add(amount, options))

    def delete(self, **conditions: Unpack[Conditions]) -> bool:
        """Returns whether there was a value."""
        return self._client._run(self._steps.delete(conditions))

    def update(self, change: Change, *, ttl: float | None = None) -> bytes | None:
        """Sets what `change` makes of the value, and returns that. It runs again if another change came between.

        The expiry stays, unless `ttl` replaces it.
        """
        return self._client._run(self._steps.update(change, ttl))

    def watch(self, *, after: int | None = None) -> Iterator[Versioned]:
        """Yields the present state, or the first after a version, and then each later one. It may skip states."""
        with suppress(ClosedError):
            while True:
                found = self._client._run(self._steps.next(after))
                after = found.version
                yield found
