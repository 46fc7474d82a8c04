"""The operations on a register."""

import random
import secrets
import time
from collections.abc import Collection
from dataclasses import dataclass
from typing import TypedDict, cast

from ._arguments import Data, check, checked, escaped, to_bytes
from ._errors import ConflictError, InvalidRequestError
from ._failover import OPERATION, POLL, Request, Servers, refusal
from ._http import Response, Steps
from ._keys import Change, expiry_in

CONFLICT_PAUSE_MAX = 0.2


class Conditions(TypedDict, total=False):
    if_version: int
    """Change only the value that has this version. The version 0 stands for no value."""
    operation: str | None
    """The id of the change, from `UnknownOutcomeError.operation` or `new_operation`."""


class SetOptions(Conditions, total=False):
    if_absent: bool
    """Change only a register that has no value."""
    ttl: float | None
    """The seconds until the value expires."""


@dataclass(frozen=True)
class Versioned:
    """The state of a register."""

    value: bytes | None
    version: int
    """It grows with every change, and is 0 while there is no value."""


def new_operation() -> str:
    """An id for one change of a register. With it, the change is repeated also if its answer is lost.

    Make it right before the change, on a machine whose clock is right. A register remembers only its last 64 changes,
    so the outcome is unknown if more than these have come between.
    """
    return f"{secrets.randbits(64):016x}{1 << 63 | secrets.randbits(63):016x}{time.time_ns() // 1_000_000:016x}"


class RegisterSteps:
    def __init__(self, servers: Servers, key: Data, db: int) -> None:
        check("db", db)
        self._servers = servers
        self._path = f"registers/{db}/{escaped(key)}"

    def get(self) -> Steps[Versioned]:
        return _versioned((yield from self._read()))

    def set(self, value: Data, options: SetOptions, expires_ms: str | None = None) -> Steps[int]:
        request = self._change("PUT", (204,), options)
        request.query = {"expires_ms": expires_ms, **request.query}
        request.body = to_bytes(value)
        return _version((yield from self._send(request)))

    def add(self, amount: int, options: SetOptions) -> Steps[int]:
        check("amount", amount)
        request = self._change("POST", (200,), options)
        request.query = {"add": amount, **request.query}
        return int((yield from self._send(request)).body)

    def delete(self, conditions: Conditions) -> Steps[bool]:
        checked(conditions, Conditions.__optional_keys__)
        response = yield from self._send(self._change("DELETE", (204, 404), cast(SetOptions, conditions)))
        return response.status == 204 or _version(response) != 0

    def update(self, change: Change, ttl: float | None) -> Steps[bytes | None]:
        checked({"ttl": ttl}, ["ttl"])
        deadline = time.monotonic() + self._servers.timeout
        pause = 0.005
        while True:
            response = yield from self._read()
            found = _versioned(response)
            kept_expiry = expiry_in(response) if ttl is None else None
            changed = change(found.value)
            try:
                if changed is not None:
                    yield from self.set(changed, {"if_version": found.version, "ttl": ttl}, kept_expiry)
                elif found.value is not None:
                    yield from self.delete({"if_version": found.version})
            except ConflictError:
                if time.monotonic() >= deadline:
                    raise
            else:
                return None if changed is None else to_bytes(changed)
            # Rivals that retry in step would collide again.
            yield random.uniform(0, pause)
            pause = min(2 * pause, CONFLICT_PAUSE_MAX)

    def next(self, version: int | None) -> Steps[Versioned]:
        """The first state after `version`, or without one the present state."""
        if version is None:
            return (yield from self.get())
        check("version", version)
        headers = {"If-None-Match": f'"{version}"'}
        while True:
            request = Request("GET", self._path, (200, 304, 404), {"wait": POLL}, headers, wait=POLL)
            response = yield from self._servers.ask(request)
            if response.status != 304:
                return _versioned(response)

    def _read(self) -> Steps[Response]:
        return (yield from self._servers.ask(Request("GET", self._path, (200, 404))))

    def _change(self, method: str, successes: Collection[int], options: SetOptions) -> Request:
        checked(options, SetOptions.__optional_keys__)
        version = int(options["if_version"]) if "if_version" in options else None
        headers = {}
        if options.get("if_absent") or version == 0:
            headers["If-None-Match"] = "*"
        if version:
            headers["If-Match"] = f'"{version}"'
        if operation := options.get("operation"):
            headers[OPERATION] = operation
        # A repeated change gets the answer of the copy that has counted, also if that was a refusal.
        answers = (*successes, 409, 412, 422)
        query = {"ttl": options.get("ttl")}
        return Request(method, self._path, answers, query, headers, writes=True, is_repeatable=bool(operation))

    def _send(self, request: Request) -> Steps[Response]:
        response = yield from self._servers.ask(request)
        if response.status > 404:
            raise refusal(response)
        return response


def _version(response: Response) -> int:
    return int(response.header("ETag").removeprefix("W/").strip('"'))


def _versioned(response: Response) -> Versioned:
    version = _version(response)
    if response.status == 404:
        return Versioned(None, 0)
    if response.headers.get("content-type") == "application/json":
        raise InvalidRequestError(f"the register holds a {response.json()['type']}: read it with a Redis client")
    return Versioned(response.body, version)
