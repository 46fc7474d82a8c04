"""The operations on many items of a partition key. A single item has those of a quorum key."""

import json
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any, Literal, TypeAlias, TypedDict, cast

from ._arguments import BOUNDS, Data, check, check_mapping, checked, escaped, to_bytes
from ._errors import ArgumentError, DkvsError, UnknownOutcomeError
from ._failover import Request
from ._http import Steps
from ._keys import Got, Keys, Scope, WriteOptions, from_json, siblings_in, to_json

NewItems: TypeAlias = Mapping[str, Data] | Mapping[bytes, Data]
"""Values by their sort keys."""

PUT_ITEMS_MAX = 1_000
PUT_LEN_MAX = 1_000_000
"""What every server takes in one request."""

SORT_KEY_LEN_MAX = 1_024

ITEM_OVERHEAD_LEN = 64
"""The JSON around an item, and the padding of its base64."""


class RangeOptions(TypedDict, total=False):
    prefix: Data
    min: Data
    """This sort key and higher ones. They compare byte by byte."""
    above: Data
    max: Data
    """This sort key and lower ones."""
    below: Data
    reverse: bool
    limit: int
    cursor: str | None
    """The `next` of a page of the same range. `None` is the beginning."""
    n: int
    r: int
    scope: Scope


class DeleteRangeOptions(RangeOptions, total=False):
    all: bool
    """Delete the whole partition, in place of bounds."""
    w: int
    durability: Literal["fsync", "interval", "memory"]


@dataclass(frozen=True)
class Item(Got):
    """An item that has a value."""

    sort_key: bytes


@dataclass(frozen=True)
class Page:
    items: list[Item]
    """It may be empty although the range goes on."""
    next: str | None
    """The cursor of the next page, or `None` at the end of the range."""


class ItemSteps:
    def __init__(self, plain: Keys, partition_key: Data) -> None:
        self.keys = Keys(plain.servers, plain.scope, f"items/{escaped(partition_key)}")

    def page(self, options: RangeOptions) -> Steps[Page]:
        query = {"scope": self.keys.scope, **checked(options, RangeOptions.__optional_keys__)}
        response = yield from self.keys.servers.ask(Request("GET", self.keys.route, (200,), query))
        body = response.json()
        return Page([_item(item) for item in body["items"]], body["next"])

    def put_many(self, items: NewItems, options: WriteOptions) -> Steps[None]:
        check_mapping("items", items)
        query = {"scope": self.keys.scope, "overwrite": True, **checked(options, WriteOptions.__optional_keys__)}
        written = 0
        for batch in _batches(items):
            with _after(written, "written"):
                sort_key, value = batch[0]
                if _json_len(sort_key, value) > PUT_LEN_MAX:
                    # It is alone in its batch. As base64 it might exceed the limit of a value.
                    yield from self.keys.write(sort_key, value, None, options)
                else:
                    listed = [{"sort": to_json(sort_key), "value": to_json(value)} for sort_key, value in batch]
                    yield from self._write("POST", query, json.dumps({"items": listed}).encode())
            written += len(batch)

    def delete_range(self, options: RangeOptions) -> Steps[int]:
        """`options` come from `range_to_delete`."""
        deleted = 0
        rest: RangeOptions | None = options
        while rest is not None:
            with _after(deleted, "deleted"):
                body = yield from self._write("DELETE", {"scope": self.keys.scope, "overwrite": True, **rest})
            deleted += body["deleted"]
            rest = after_page(rest, body["deleted"], body["next"])
        return deleted

    def _write(self, method: str, query: Mapping[str, object], body: bytes = b"") -> Steps[Any]:
        # A late copy would replace newer values.
        request = Request(method, self.keys.route, (200,), query, body=body, writes=True, is_repeatable=False)
        return (yield from self.keys.servers.ask(request)).json()


def range_to_delete(options: DeleteRangeOptions) -> RangeOptions:
    """Checks that no unset variable widens the range."""
    given = checked(options, DeleteRangeOptions.__optional_keys__)
    if "limit" in options:
        check("limit", options["limit"])
    has_bound = not given.keys().isdisjoint(BOUNDS)
    if given.get("all"):
        if has_bound:
            raise ArgumentError("all=True deletes the whole partition, so it takes no bound")
    elif not has_bound and "limit" not in given:
        raise ArgumentError("delete_range needs a bound, a limit, or all=True to delete the whole partition")
    return cast(RangeOptions, given)


def after_page(options: RangeOptions, count: int, cursor: str | None) -> RangeOptions | None:
    """What is left of a range after a page with so many items."""
    rest: RangeOptions = {**options, "cursor": cursor}
    if rest.get("limit") is not None:
        rest["limit"] = int(rest["limit"]) - count
    return None if cursor is None or rest.get("limit") == 0 else rest


@contextmanager
def _after(count: int, done: str) -> Iterator[None]:
    """Only `UnknownOutcomeError` may follow a part of the work."""
    try:
        yield
    except DkvsError as error:
        if count == 0:
            raise
        raise UnknownOutcomeError(f"{error}; {count} items were {done} before") from error


def _batches(items: NewItems) -> list[list[tuple[bytes, bytes]]]:
    batches: list[list[tuple[bytes, bytes]]] = []
    length = 0
    for sort_key, value in items.items():
        item = (to_bytes(sort_key, "a sort key"), to_bytes(value, "a value"))
        # A server would refuse it only after the earlier batches are written.
        if not 0 < len(item[0]) <= SORT_KEY_LEN_MAX:
            raise ArgumentError(f"a sort key has {len(item[0])} bytes; 1 to {SORT_KEY_LEN_MAX} are allowed")
        if not batches or len(batches[-1]) == PUT_ITEMS_MAX or length + _json_len(*item) > PUT_LEN_MAX:
            batches.append([])
            length = 0
        batches[-1].append(item)
        length += _json_len(*item)
    return batches


def _json_len(sort_key: bytes, value: bytes) -> int:
    return (len(sort_key) + len(value)) * 4 // 3 + ITEM_OVERHEAD_LEN


def _item(item: dict[str, Any]) -> Item:
    return Item(siblings_in(item.get("values", [item])), item["context"], item["etag"], from_json(item["sort"]))
