"""What the operations and the two transports say to each other.

A transport sends each attempt at most once, and tells whether it may have left. Only `_failover` decides to repeat one.
"""

import base64
import json
import math
import re
import ssl
import time
from collections.abc import Generator, Mapping
from dataclasses import dataclass
from enum import Enum, auto
from typing import Any, Self, TypeAlias, TypeVar
from urllib.parse import quote, unquote_to_bytes, urlsplit

from ._errors import InvalidRequestError

IDLE_SECONDS_MAX = 5.0
"""An older connection is not used again, because a server or a proxy may be about to close it."""

PIECE_LEN = 64 * 1024
"""A long body is sent in pieces, so that the timeout limits silence, and not the whole upload."""

HEADER_LEN_MAX = 192 * 1024
"""It holds the longest context, which has 164,000 digits."""


class Lane(Enum):
    """Requests that share a limit on connections. A full lane holds up no other."""

    CALLS = "calls"
    POLLS = "watches and lock waits"
    LEASES = "renewing and freeing locks"


CONNECTIONS_MAX = {Lane.CALLS: 64, Lane.POLLS: 2048, Lane.LEASES: 16}
"""For each server."""


class Server:
    """The parts of a front end's URL."""

    def __init__(self, url: str) -> None:
        # A login or a query may have a password, which may itself have any character.
        shown = re.sub(r"(?s)^(\s*\w+://)?.*[@?#].*", r"\1***", str(url))
        wrong = InvalidRequestError(f"{shown!r} is no URL of an HTTP front end, such as http://127.0.0.1:8080")
        try:
            parts = urlsplit(str(url).strip())
            self.is_tls = parts.scheme == "https"
            self.host = (parts.hostname or "").encode("idna").decode()
            self.port = parts.port or (443 if self.is_tls else 80)
        except ValueError:
            raise wrong from None
        if parts.scheme not in ("http", "https") or not self.host or " " in self.host or parts.query or parts.fragment:
            raise wrong
        host = f"[{self.host}]" if ":" in self.host else self.host
        self.origin = f"{parts.scheme}://{host}:{self.port}"
        self.path = quote(parts.path.rstrip("/"), safe="/%:@=+")
        self.headers: dict[str, str] = {}
        if parts.username is not None:
            login = unquote_to_bytes(f"{parts.username}:{parts.password or ''}")
            self.headers["Authorization"] = f"Basic {base64.b64encode(login).decode()}"

    def __str__(self) -> str:
        return self.origin + self.path


@dataclass(repr=False)
class Attempt:
    """One request to one server."""

    server: Server
    lane: Lane
    method: str
    target: str
    """The path and the query, escaped."""
    headers: Mapping[str, str]
    body: bytes
    deadline: float
    queue_seconds: float
    """How long it may wait in a full lane that gets no answers."""
    connect_seconds: float
    silence_seconds: float

    def pieces(self) -> Generator[bytes, None, None]:
        for start in range(0, len(self.body), PIECE_LEN):
            yield self.body[start : start + PIECE_LEN]


@dataclass(repr=False)
class Response:
    server: Server
    status: int
    headers: Mapping[str, str]
    """Their names are in lower case."""
    body: bytes

    def header(self, name: str) -> str:
        """A header that every answer of this kind has. A 404 without it is about the URL, not about the key."""
        if name.lower() not in self.headers:
            raise self._foreign(name)
        return self.headers[name.lower()]

    def json(self) -> Any:
        try:
            return json.loads(self.body)
        except ValueError:
            raise self._foreign("JSON") from None

    def _foreign(self, missing: str) -> InvalidRequestError:
        advice = "check the URL and the release"
        return InvalidRequestError(f"{self.server} answers {self.status} without {missing}: {advice}")


class Fate(Enum):
    NOT_SENT = auto()
    UNTRUSTED = auto()
    """It was not sent, because TLS is set up wrongly. Waiting cannot help."""
    UNANSWERED = auto()
    """The server may have run it."""


@dataclass
class Failure:
    """An attempt that got no response."""

    fate: Fate
    reason: str

    @classmethod
    def closed(cls) -> Self:
        return cls(Fate.NOT_SENT, "the client is closed")

    @classmethod
    def full(cls, lane: Lane) -> Self:
        return cls(Fate.NOT_SENT, f"this client's {CONNECTIONS_MAX[lane]} connections for {lane.value} are all in use")

    @classmethod
    def behind_silence(cls) -> Self:
        return cls(Fate.NOT_SENT, "the requests before this one got no answer")

    @classmethod
    def unconnected(cls, error: BaseException) -> Self:
        if isinstance(error, ssl.SSLCertVerificationError):
            return cls(Fate.UNTRUSTED, f"its certificate is not trusted ({error.verify_message}): check ca_file")
        if isinstance(error, ssl.SSLError) and error.reason in ("WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE"):
            return cls(Fate.UNTRUSTED, "it answers without TLS or a certificate: check the port, or use http://")
        return cls(Fate.NOT_SENT, f"no connection ({'timed out' if isinstance(error, TimeoutError) else error})")

    @classmethod
    def unanswered(cls, error: BaseException) -> Self:
        if isinstance(error, TimeoutError):
            return cls(Fate.UNANSWERED, "no answer in time")
        # The text of a library's error may have the URL, and so the key.
        return cls(Fate.UNANSWERED, f"the connection ended without a whole answer ({type(error).__name__})")


class LaneProgress:
    """How the attempts of one lane have fared. That tells those in its queue whether to stay."""

    def __init__(self) -> None:
        self._last_answer = -math.inf
        self._last_silence = -math.inf

    def note(self, outcome: Response | Failure) -> None:
        if isinstance(outcome, Response):
            self._last_answer = time.monotonic()
        elif outcome.fate is Fate.UNANSWERED:
            self._last_silence = time.monotonic()

    def queue_seconds_left(self, attempt: Attempt, queued: float) -> float:
        """A lane that moves is worth the wait, and leaving it would only open connections to another server."""
        extended = min(attempt.deadline, self._last_answer + attempt.queue_seconds)
        return max(queued + attempt.queue_seconds, extended) - time.monotonic()

    def has_fallen_silent(self, queued: float) -> bool:
        """A write that follows unanswered attempts would end as unknown, while another server could still take it."""
        return self._last_silence > max(queued, self._last_answer)


T = TypeVar("T")

Steps: TypeAlias = Generator[Attempt | float, Any, T]
"""An operation. It yields an attempt and gets its `Response` or `Failure`, or yields seconds to sleep."""
