"""Takes a request from server to server, for as long as repeating it can do no harm.

the server was not reached, or answers 503    nothing was written: try the next one
it answers 504, or its answer is lost         a write may take effect: go on only if a second copy is harmless
"""

import json
import ssl
import time
from collections.abc import Collection, Generator, Mapping, Sequence
from dataclasses import dataclass, field
from os import PathLike
from typing import Any, TypeAlias, TypeVar
from urllib.parse import quote, urlencode

import httpx

from ._errors import (
    AccessDeniedError,
    ConflictError,
    DkvsError,
    InvalidRequestError,
    SiblingsError,
    UnavailableError,
    UnknownOutcomeError,
)

T = TypeVar("T")

Data: TypeAlias = bytes | str
"""A key or a value. Text is sent as UTF-8."""

Steps: TypeAlias = Generator[httpx.Request | float, Any, T]
"""An operation. It yields a request and gets its response or its `httpx.RequestError`, or yields seconds to sleep."""

OPERATION = "DKVS-Operation"

POLL = 10.0
"""The seconds that a watch or a lock waits at one server. A frozen server is noticed after that."""

FIRST_PAUSE = 0.05
LONGEST_PAUSE = 1.0

SHARES_MAX = 3
"""A silent server takes at least a third of the timeout, so that a slow one is not given up too soon."""


@dataclass
class Request:
    method: str
    path: str
    answers: Collection[int]
    """The statuses that the operation understands."""
    query: Mapping[str, object] = field(default_factory=dict)
    headers: dict[str, str] = field(default_factory=dict)
    body: bytes = b""
    writes: bool = False
    is_repeatable: bool = True
    """Whether a second copy is harmless. That of a register's change is, once it has an operation id."""
    wait: float = 0.0
    """The seconds for which a server may hold it on purpose."""
    timeout: float | None = None


class Servers:
    """The HTTP front ends of one cluster. All requests go to the same one until it fails."""

    def __init__(self, urls: str | Sequence[str], credential: str | None, timeout: float) -> None:
        self.urls = [_checked(url) for url in (urls.split(",") if isinstance(urls, str) else urls)]
        if not self.urls or not timeout > 0:
            raise InvalidRequestError("a client needs at least one URL, and a timeout above 0")
        self.timeout = timeout
        self._headers = {} if credential is None else {"Authorization": _bearer(credential)}
        self._current = 0

    def ask(self, request: Request) -> Steps[httpx.Response]:
        """Returns a response with one of the request's `answers`."""
        timeout = request.timeout or self.timeout
        deadline = time.monotonic() + request.wait + timeout
        failures: dict[str, str] = {}
        may_be_written = False
        pause = FIRST_PAUSE
        while True:
            for _ in self.urls:
                server = self._current
                answer: httpx.Response | httpx.RequestError = yield self._build(request, self.urls[server], timeout)
                if isinstance(answer, httpx.RequestError):
                    failures[self.urls[server]] = str(answer) or type(answer).__name__
                elif answer.status_code in request.answers:
                    return answer
                else:
                    failures[self.urls[server]] = str(refusal(answer))
                    if answer.status_code < 500:
                        raise _unknown(request, failures) if may_be_written else refusal(answer)
                    if OPERATION in answer.headers:
                        request.headers[OPERATION] = answer.headers[OPERATION]
                        request.is_repeatable = True
                self._current = (server + 1) % len(self.urls)
                may_be_written |= request.writes and _may_have_run(answer)
                if time.monotonic() >= deadline or (may_be_written and not request.is_repeatable):
                    raise _unknown(request, failures) if may_be_written else UnavailableError(_listed(failures))
            yield pause
            pause = min(2 * pause, LONGEST_PAUSE)

    def _build(self, request: Request, url: str, timeout: float) -> httpx.Request:
        share = timeout / min(len(self.urls), SHARES_MAX)
        # A request that has no second chance gets all the time.
        silence = request.wait + (share if request.is_repeatable else timeout)
        query = urlencode({name: value for name, value in request.query.items() if value is not None})
        try:
            return httpx.Request(
                request.method,
                f"{url}/v2/{request.path}?{query}",
                headers=self._headers | request.headers,
                content=request.body,
                extensions={"timeout": httpx.Timeout(silence, connect=share).as_dict()},
            )
        except httpx.InvalidURL as error:
            raise InvalidRequestError(f"the key does not fit a URL: {error}") from None


def transport_options(ca_file: str | PathLike[str] | None) -> dict[str, Any]:
    # Each watch holds a connection, so a limit would let watches block all other requests.
    limits = httpx.Limits(max_connections=None, max_keepalive_connections=32)
    return {"verify": ssl.create_default_context(cafile=ca_file), "limits": limits, "trust_env": False}


def to_bytes(data: Data) -> bytes:
    # bytes(7) would be seven zeros.
    return data.encode() if isinstance(data, str) else bytes(memoryview(data))


def escaped(key: Data) -> str:
    """A key as one segment of a path."""
    if not to_bytes(key):
        raise InvalidRequestError("the key is empty")
    # URLs drop the segments "." and "..".
    return quote(to_bytes(key), safe="").replace(".", "%2E")


def header(response: httpx.Response, name: str) -> str:
    """A header that every answer of this kind has. A 404 without it is about the URL, not about the key."""
    if name not in response.headers:
        status = response.status_code
        raise InvalidRequestError(f"{response.url} answers {status} without {name}: check the URL and the release")
    return response.headers[name]


def refusal(response: httpx.Response) -> DkvsError:
    failure = _failure(response)
    message = failure.get("error", f"status {response.status_code} from {response.url}")
    match failure.get("kind"):
        case "conflict":
            return ConflictError(message)
        case "too_many_siblings":
            return SiblingsError(message)
    return AccessDeniedError(message) if response.status_code in (401, 403) else InvalidRequestError(message)


def _may_have_run(answer: httpx.Response | httpx.RequestError) -> bool:
    if isinstance(answer, httpx.RequestError):
        return not isinstance(answer, httpx.ConnectError | httpx.ConnectTimeout)
    # A proxy's own 503 has no kind, and promises nothing.
    return answer.status_code != 503 or "kind" not in _failure(answer)


def _failure(response: httpx.Response) -> dict[str, str]:
    try:
        body = json.loads(response.content)
    except ValueError:
        return {}
    return body if isinstance(body, dict) else {}


def _unknown(request: Request, failures: Mapping[str, str]) -> UnknownOutcomeError:
    message = f"the write may take effect now, later or never ({_listed(failures)})"
    return UnknownOutcomeError(message, request.headers.get(OPERATION))


def _listed(failures: Mapping[str, str]) -> str:
    return "; ".join(f"{url}: {reason}" for url, reason in failures.items())


def _checked(url: str) -> str:
    if not url.strip().startswith(("http://", "https://")):
        raise InvalidRequestError(f"{url!r} is no URL of an HTTP front end, such as http://127.0.0.1:8080")
    return url.strip().rstrip("/")


def _bearer(credential: str) -> str:
    text = credential.strip()
    if not (text.isascii() and text.isprintable()):
        raise InvalidRequestError("the credential must be the one line that dkvs-server keygen has printed")
    return f"Bearer {text}".strip()
