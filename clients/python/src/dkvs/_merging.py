"""The operations on counters, sets and hashes that merge. No change is repeated, so each counts at most once."""

import json
from collections.abc import Iterable, Mapping
from typing import Any, Literal, TypeAlias, TypedDict

from ._arguments import Data, check, check_mapping, checked, escaped
from ._failover import Request
from ._http import Steps
from ._keys import Keys, Scope, from_json, to_json

NewFields: TypeAlias = Mapping[str, Data] | Mapping[bytes, Data]


class MergingOptions(TypedDict, total=False):
    n: int
    r: int
    w: int
    scope: Scope
    ttl: float
    """Each change gives the key so many seconds to live, unless it has an expiry already."""
    durability: Literal["fsync", "interval", "memory"]


class MergingSteps:
    def __init__(self, keys: Keys, key: Data, options: MergingOptions) -> None:
        self._servers = keys.servers
        self._key = escaped(key)
        self._query = {"scope": keys.scope, **checked(options, MergingOptions.__optional_keys__)}

    def add(self, amount: int) -> Steps[int]:
        check("amount", amount)
        return self._change("counters", {"add": int(amount)}, "sum")

    def count(self) -> Steps[int]:
        return int((yield from self._read("counters"))["sum"])

    def add_members(self, members: Iterable[Data]) -> Steps[int]:
        return self._change("sets", {"add": list(map(to_json, members))}, "count")

    def remove_members(self, members: Iterable[Data]) -> Steps[int]:
        return self._change("sets", {"remove": list(map(to_json, members))}, "count")

    def members(self) -> Steps[list[bytes]]:
        found = yield from self._read("sets")
        return list(map(from_json, found["elements"]))

    def set_fields(self, fields: NewFields) -> Steps[int]:
        check_mapping("fields", fields)
        pairs = [[to_json(field), to_json(value)] for field, value in fields.items()]
        return self._change("hashes", {"set": pairs}, "count")

    def add_to_field(self, field: Data, amount: int) -> Steps[int]:
        check("amount", amount)
        return self._change("hashes", {"add": [to_json(field), int(amount)]}, "sum")

    def remove_fields(self, fields: Iterable[Data]) -> Steps[int]:
        return self._change("hashes", {"remove": list(map(to_json, fields))}, "count")

    def fields(self) -> Steps[dict[bytes, bytes]]:
        found = yield from self._read("hashes")
        return {from_json(field): from_json(value) for field, value in found["elements"]}

    def delete(self) -> Steps[bool]:
        # Each route deletes a key of any type.
        return bool((yield from self._write("DELETE", "counters", b"", "count")))

    def _read(self, route: str) -> Steps[Any]:
        query = {name: self._query.get(name) for name in ("n", "r", "scope")}
        return (yield from self._servers.ask(Request("GET", f"{route}/{self._key}", (200,), query))).json()

    def _change(self, route: str, change: object, result: str) -> Steps[int]:
        return self._write("POST", route, json.dumps(change).encode(), result)

    def _write(self, method: str, route: str, body: bytes, result: str) -> Steps[int]:
        path = f"{route}/{self._key}"
        request = Request(method, path, (200,), self._query, body=body, writes=True, is_repeatable=False)
        return int((yield from self._servers.ask(request)).json()[result])
