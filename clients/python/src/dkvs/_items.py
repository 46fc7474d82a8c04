"""The operations on many items of a partition key. A single item has those of a quorum key."""

import json
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any, Literal, TypeAlias, TypedDict

from ._errors import DkvsError, UnknownOutcomeError
from ._failover import Data, Request, Steps, escaped, to_bytes
from ._keys import Got, Keys, Scope, WriteOptions, from_json, siblings_in, to_json

NewItems: TypeAlias = Mapping[str, Data] | Mapping[bytes, Data]
"""Values by their sort keys."""

PUT_ITEMS_MAX = 1_000
PUT_LEN_MAX = 1_000_000
"""What every server takes in one request."""

BOUNDS = ("prefix", "min", "above", "max", "below")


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
        response = yield from self.keys.servers.ask(Request("GET", self.keys.route, (200,), self._query(options)))
        body = response.json()
        return Page([_item(item) for item in body["items"]], body["next"])

    def put_many(self, items: NewItems, options: WriteOptions) -> Steps[None]:
        query = {"scope": self.keys.scope, "overwrite": True, **options}
        written = 0
        for batch in _batches(items):
            with _after(written, "written"):
                yield from self._write("POST", query, f'{{"items":[{",".join(batch)}]}}'.encode())
            written += len(batch)

    def delete_range(self, options: DeleteRangeOptions) -> Steps[int]:
        deleted = 0
        rest: RangeOptions | None = options
        while rest is not None:
            with _after(deleted, "deleted"):
                body = yield from self._write("DELETE", {**self._query(rest), "overwrite": True})
            deleted += body["deleted"]
            rest = after_page(rest, body["deleted"], body["next"])
        return deleted

    def _write(self, method: str, query: Mapping[str, object], body: bytes = b"") -> Steps[Any]:
        # A late copy would replace newer values.
        request = Request(method, self.keys.route, (200,), query, body=body, writes=True, is_repeatable=False)
        return (yield from self.keys.servers.ask(request)).json()

    def _query(self, options: Mapping[str, Any]) -> dict[str, object]:
        # A bound of `None` is a mistake. Leaving it out would widen the range.
        bounds = {name: to_bytes(options[name]) for name in BOUNDS if name in options}
        return {"scope": self.keys.scope, **options, **bounds}


def after_page(options: RangeOptions, count: int, cursor: str | None) -> RangeOptions | None:
    """What is left of a range after a page with so many items."""
    rest: RangeOptions = {**options, "cursor": cursor}
    if "limit" in rest:
        rest["limit"] -= count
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


def _batches(items: NewItems) -> list[list[str]]:
    batches: list[list[str]] = []
    length = 0
    for sort_key, value in items.items():
        text = json.dumps({"sort": to_json(sort_key), "value": to_json(value)})
        if not batches or len(batches[-1]) == PUT_ITEMS_MAX or length + len(text) > PUT_LEN_MAX:
            batches.append([])
            length = 0
        batches[-1].append(text)
        length += len(text)
    return batches


def _item(item: dict[str, Any]) -> Item:
    return Item(siblings_in(item.get("values", [item])), item["context"], item["etag"], from_json(item["sort"]))
