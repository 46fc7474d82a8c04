"""Takes a request from server to server, for as long as repeating it can do no harm.

the server was not reached, or answers 503    nothing was written: try the next one
it answers 504, or its answer is lost         a write may take effect: go on only if a second copy is harmless
"""

import ssl
import time
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from os import PathLike
from urllib.parse import urlencode

from ._arguments import check
from ._errors import (
    AccessDeniedError,
    ClosedError,
    ConflictError,
    DkvsError,
    InvalidRequestError,
    SiblingsError,
    UnavailableError,
    UnknownOutcomeError,
)
from ._http import Attempt, Failure, Fate, Lane, Response, Server, Steps

OPERATION = "DKVS-Operation"

POLL = 10.0
"""The seconds that a watch or a lock waits at one server. A frozen server is noticed after that."""

FIRST_PAUSE = 0.05
LONGEST_PAUSE = 1.0

SHARES_MAX = 3
"""A silent server takes at least a third of the timeout, so that a slow one is not given up too soon."""

LAST_ATTEMPT_MIN = 1.0
"""The seconds that an attempt still gets when the timeout is nearly over."""

SERVER_PART = 0.9
"""The part of an attempt's time that its server may use. The rest lets a refusal arrive."""

TIMEOUT_MAX = 1_000_000.0
"""Sockets take no longer timeouts on some platforms."""

TARGET_LEN_MAX = 65_534
"""The longest path and query that a server reads."""


@dataclass(repr=False)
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
    is_for_lease: bool = False
    deadline: float = 0.0
    """When its last attempt may begin. `Servers.ask` sets it."""
    may_have_run: bool = False
    """Whether an attempt that has failed may have had an effect. `Servers.ask` sets it."""

    def lane(self) -> Lane:
        if self.is_for_lease:
            return Lane.LEASES
        return Lane.POLLS if self.wait > 0 else Lane.CALLS


class Servers:
    """The HTTP front ends of one cluster. All requests go to the same one until it fails."""

    def __init__(
        self, urls: str | Sequence[str], credential: str | None, ca_file: str | PathLike[str] | None, timeout: float
    ) -> None:
        self.all = [Server(url) for url in (urls.split(",") if isinstance(urls, str) else urls or [])]
        if not self.all:
            raise InvalidRequestError("a client needs at least one URL")
        check("timeout", timeout)
        self.timeout = min(float(timeout), TIMEOUT_MAX)
        self._ca_file = ca_file
        self._tls: ssl.SSLContext | None = None
        if ca_file is not None or any(server.is_tls for server in self.all):
            self._tls = ssl.create_default_context(cafile=ca_file)
        self.is_closed = False
        self._headers = {} if credential is None else {"Authorization": _bearer(credential)}
        self._current = 0

    def tls(self) -> ssl.SSLContext | None:
        # gevent replaces this class, in a worker of gunicorn only after the application has made its client.
        if self._tls is not None and type(self._tls) is not ssl.SSLContext:
            self._tls = ssl.create_default_context(cafile=self._ca_file)
        return self._tls

    def check_open(self) -> None:
        if self.is_closed:
            raise ClosedError("the client is closed")

    def ask(self, request: Request) -> Steps[Response]:
        """Returns a response with one of the request's `answers`."""
        failures: dict[Server, str] = {}
        try:
            return (yield from self._ask_with_failover(request, failures))
        except DkvsError:
            # Whatever has ended the request, an earlier copy may still count.
            if request.writes and request.may_have_run:
                message = f"the write may take effect now, later or never ({_listed(failures)})"
                raise UnknownOutcomeError(message, request.headers.get(OPERATION)) from None
            raise

    def _ask_with_failover(self, request: Request, failures: dict[Server, str]) -> Steps[Response]:
        # A closed client still tries once to free its locks.
        if not request.is_for_lease:
            self.check_open()
        request.deadline = time.monotonic() + request.wait + (request.timeout or self.timeout)
        pause = FIRST_PAUSE
        while True:
            first = self._current
            untrusted = 0
            for server in self.all[first:] + self.all[:first]:
                answer: Response | Failure = yield self._attempt(server, request)
                if isinstance(answer, Failure):
                    failures[server] = answer.reason
                    untrusted += answer.fate is Fate.UNTRUSTED
                elif answer.status in request.answers:
                    return answer
                else:
                    failures[server] = str(refusal(answer))
                    if answer.status < 500:
                        raise refusal(answer)
                    if OPERATION.lower() in answer.headers:
                        request.headers[OPERATION] = answer.header(OPERATION)
                        request.is_repeatable = True
                request.may_have_run |= _may_have_run(answer)
                self._fail_over_from(server)
                self.check_open()
                if time.monotonic() >= request.deadline or (request.may_have_run and not request.is_repeatable):
                    raise UnavailableError(_listed(failures))
            if untrusted == len(self.all):
                raise InvalidRequestError(_listed(failures))
            yield min(pause, max(0.0, request.deadline - time.monotonic()))
            self.check_open()
            pause = min(2 * pause, LONGEST_PAUSE)

    def _fail_over_from(self, server: Server) -> None:
        current = self._current
        # Other requests may have moved on already.
        if self.all[current] is server:
            self._current = (current + 1) % len(self.all)

    def _attempt(self, server: Server, request: Request) -> Attempt:
        target = f"{server.path}/v2/{request.path}"
        query = {**request.query, "escape": "tilde"} if "~" in request.path else request.query
        if given := {name: value for name, value in query.items() if value is not None}:
            target += f"?{urlencode(given)}"
        if len(target) > TARGET_LEN_MAX:
            raise InvalidRequestError(f"the key does not fit a URL, which has at most {TARGET_LEN_MAX} bytes")
        timeout = request.timeout or self.timeout
        left = max(LAST_ATTEMPT_MIN, request.deadline - time.monotonic())
        share = min(left, timeout / min(len(self.all), SHARES_MAX))
        # A request that has no second chance gets all the time.
        seconds = share if request.is_repeatable else timeout
        headers = self._headers | server.headers | request.headers
        headers["DKVS-Timeout"] = f"{max(0.001, SERVER_PART * seconds):.3f}"
        if request.body:
            headers["Content-Length"] = str(len(request.body))
        return Attempt(
            server,
            request.lane(),
            request.method,
            target,
            headers,
            request.body,
            deadline=request.deadline,
            queue_seconds=request.wait + share,
            connect_seconds=share,
            silence_seconds=request.wait + seconds,
        )


def refusal(response: Response) -> DkvsError:
    failure = _failure(response)
    message = failure.get("error", f"status {response.status} from {response.server}")
    match failure.get("kind"):
        case "conflict":
            return ConflictError(message)
        case "too_many_siblings":
            return SiblingsError(message)
    return AccessDeniedError(message) if response.status in (401, 403) else InvalidRequestError(message)


def _may_have_run(answer: Response | Failure) -> bool:
    if isinstance(answer, Failure):
        return answer.fate is Fate.UNANSWERED
    # A proxy's own 503 has no kind, and promises nothing.
    return answer.status != 503 or "kind" not in _failure(answer)


def _failure(response: Response) -> dict[str, str]:
    try:
        body = response.json()
    except InvalidRequestError:
        return {}
    return body if isinstance(body, dict) else {}


def _listed(failures: Mapping[Server, str]) -> str:
    return "; ".join(f"{server}: {reason}" for server, reason in failures.items())


def _bearer(credential: str) -> str:
    if not (isinstance(credential, str) and credential.isascii() and credential.strip().isprintable()):
        raise InvalidRequestError("the credential must be the one line that dkvs-server keygen has printed")
    return f"Bearer {credential.strip()}".strip()
