"""The operations on quorum keys."""

import base64
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any, Literal, TypeAlias, TypedDict

from ._arguments import Data, checked, escaped, to_bytes
from ._errors import ArgumentError, SiblingsError
from ._failover import POLL, Request, Servers
from ._http import Response, Steps

Scope: TypeAlias = Literal["local", "each", "global"]
Change: TypeAlias = Callable[[bytes | None], Data | None]
Merge: TypeAlias = Callable[[list[bytes]], Data]

CONTEXT = "DKVS-Context"

STATES = (200, 300, 404, 409)
"""The statuses that tell the state of a key. Servers before 0.6.0 list siblings in a 300, and later ones in a 409."""

AFTER_LEN_MAX = 16_384
"""A longer context may not fit a URL, so it goes into the header."""


class Options(TypedDict, total=False):
    n: int
    """The number of servers that keep the key."""
    scope: Scope
    """The datacenters in which the quorum counts."""
    sloppy: bool
    """Whether other servers may stand in for owners that are down."""


class ReadOptions(Options, total=False):
    r: int
    """The number of servers that the read waits for."""


class WriteOptions(Options, total=False):
    w: int
    """The number of servers that the write waits for."""
    ttl: float
    """The seconds until the value expires."""
    durability: Literal["fsync", "interval", "memory"]


class UpdateOptions(ReadOptions, WriteOptions, total=False):
    pass


READ_OPTIONS = ReadOptions.__optional_keys__ | {"after"}
WRITE_OPTIONS = WriteOptions.__optional_keys__ | {"context"}


@dataclass(frozen=True)
class Got:
    """The state of a quorum key."""

    siblings: list[bytes | None]
    """All concurrent values, latest first. `None` is a deletion. Equal values are listed once."""
    context: str
    """A write with this context replaces these siblings, and no others."""
    cursor: str
    """A watch after this cursor begins with the next state."""

    @property
    def values(self) -> list[bytes]:
        """The siblings that are no deletions."""
        return [sibling for sibling in self.siblings if sibling is not None]

    @property
    def value(self) -> bytes | None:
        """The one value, or `None` if there is none. Raises `SiblingsError` if there are several siblings."""
        if len(self.siblings) > 1:
            raise SiblingsError(f"the key has {len(self.siblings)} siblings: merge them with update, or take latest")
        return self.latest

    @property
    def latest(self) -> bytes | None:
        """The sibling that was written last, by the servers' clocks."""
        return self.siblings[0] if self.siblings else None


@dataclass(frozen=True)
class Keys:
    servers: Servers
    scope: Scope | None
    route: str = "keys"
    """The path below which the keys lie."""

    def __post_init__(self) -> None:
        checked({"scope": self.scope}, ["scope"])

    def get(self, key: Data, after: str | None, options: ReadOptions) -> Steps[Got]:
        return _got((yield from self._read(key, after, options)))

    def _read(self, key: Data, after: str | None, options: ReadOptions) -> Steps[Response]:
        query = {"scope": self.scope, **checked({"after": after, **options}, READ_OPTIONS)}
        headers = {}
        if after is not None and len(after) > AFTER_LEN_MAX:
            query["after"] = "header"
            headers[CONTEXT] = after
        return (yield from self.servers.ask(Request("GET", self._path(key), STATES, query, headers)))

    def write(
        self, key: Data, value: Data | None, context: str | None, options: WriteOptions, expires_ms: str | None = None
    ) -> Steps[str]:
        """Puts a value, or deletes for `None`."""
        given = checked({"context": context, **options}, WRITE_OPTIONS)
        if value is None and "ttl" in given:
            raise ArgumentError("a delete takes no ttl")
        if value is not None and "ttl" not in given:
            given["expires_ms"] = expires_ms
        request = Request(
            "DELETE" if value is None else "PUT",
            self._path(key),
            answers=(204,),
            query={"scope": self.scope, "overwrite": context is None, **_without(given, "context")},
            headers={} if context is None else {CONTEXT: context},
            body=b"" if value is None else to_bytes(value),
            writes=True,
            # A late copy of a write without a context would replace newer values. With one, it is only a sibling.
            is_repeatable=context is not None,
        )
        return (yield from self.servers.ask(request)).header(CONTEXT)

    def update(self, key: Data, change: Change, merge: Merge, options: UpdateOptions) -> Steps[bytes | None]:
        checked(options, UpdateOptions.__optional_keys__)
        # A wrong `merge` would otherwise show only when the key first has siblings.
        if not (callable(change) and callable(merge)):
            raise ArgumentError("change and merge must be functions")
        deadline = time.monotonic() + self.servers.timeout
        while True:
            response = yield from self._read(key, None, _without(options, "w", "ttl", "durability"))
            got = _got(response)
            merged = to_bytes(merge(got.values)) if len(got.values) > 1 else next(iter(got.values), None)
            changed = change(merged)
            unwanted = ["r", "ttl"] if changed is None else ["r"]
            try:
                yield from self.write(key, changed, got.context, _without(options, *unwanted), expiry_in(response))
            except SiblingsError:
                # Others have added too many siblings since the get. Nothing was written.
                if time.monotonic() >= deadline:
                    raise
            else:
                return None if changed is None else to_bytes(changed)

    def next(self, key: Data, cursor: str | None, options: ReadOptions) -> Steps[Got]:
        """The first state after that of `cursor`, or without one the present state."""
        given = checked({"after": cursor, **options}, READ_OPTIONS)
        query = {"scope": self.scope, "wait": POLL, **_without(given, "after")}
        headers = {} if cursor is None else {"If-None-Match": f'"{cursor}"'}
        while True:
            wait = POLL if headers else 0
            request = Request("GET", self._path(key), (*STATES, 304), query, headers, wait=wait)
            response = yield from self.servers.ask(request)
            if response.status != 304:
                return _got(response)

    def _path(self, key: Data) -> str:
        return f"{self.route}/{escaped(key)}"


def _without(options: Mapping[str, object], *names: str) -> Any:
    return {name: value for name, value in options.items() if name not in names}


def _got(response: Response) -> Got:
    context = response.header(CONTEXT)
    siblings: list[bytes | None] = []
    if response.status == 200:
        siblings = [response.body]
    elif response.status != 404:
        siblings = siblings_in(response.json()["values"])
    return Got(siblings, context, response.header("ETag").removeprefix("W/").strip('"'))


def expiry_in(response: Response) -> str | None:
    """When the value that a get has found expires. It is a time of the cluster, so this machine's clock has no say."""
    return response.headers.get("dkvs-expires-ms")


def siblings_in(values: list[dict[str, Any]]) -> list[bytes | None]:
    # A repeated write can leave the same value twice.
    return list(dict.fromkeys(from_json(sibling["value"]) if "value" in sibling else None for sibling in values))


def from_json(text: str | dict[str, str]) -> bytes:
    return base64.b64decode(text["base64"]) if isinstance(text, dict) else text.encode()


def to_json(data: Data) -> dict[str, str]:
    return {"base64": base64.b64encode(to_bytes(data)).decode()}
