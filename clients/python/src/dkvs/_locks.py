"""Takes, renews and frees a lock.

A lease counts from the moment at which its request left. The servers count from a later one, so the holder gives up
before anybody else can get the lock, unless its process is frozen.
"""

import contextlib
import math
import time
import uuid

from ._errors import ConflictError, DkvsError, LockLostError, UnavailableError
from ._failover import POLL, Data, Request, Servers, Steps, escaped

RENEW_AFTER = 1 / 3
GIVE_UP_AFTER = 4 / 5
"""Parts of the lease. The last fifth is the holder's time to stop."""


class Lock:
    """A lock that is held."""

    def __init__(self, lease: "Lease", token: int) -> None:
        self._lease = lease
        self.token = token
        """The fencing token, which is above those of all earlier holders."""

    @property
    def is_lost(self) -> bool:
        return self._lease.seconds_left() <= 0

    def check(self) -> None:
        """Raises `LockLostError` if the lock is lost. Call it before each step of the work."""
        if self.is_lost:
            raise LockLostError("the lock is lost: its lease was not renewed in time, or it was deleted")


class Lease:
    def __init__(self, servers: Servers, name: Data, db: int, ttl: float) -> None:
        self._servers = servers
        self._path = f"locks/{db:d}/{escaped(name)}"
        self._holder = uuid.uuid4().hex
        self._ttl = ttl
        self._began = -math.inf

    def seconds_left(self) -> float:
        return self._began + GIVE_UP_AFTER * self._ttl - time.monotonic()

    def seconds_to_renewal(self) -> float:
        return self._began + RENEW_AFTER * self._ttl - time.monotonic()

    def take(self, wait: float | None) -> Steps[Lock]:
        end = time.monotonic() + (math.inf if wait is None else wait)
        while True:
            asked = time.monotonic()
            poll = min(POLL, max(0.0, end - asked))
            query = {"holder": self._holder, "ttl": self._ttl, "wait": poll}
            response = yield from self._servers.ask(Request("PUT", self._path, (200, 409), query, wait=poll))
            if response.status_code == 200:
                self._began = asked
                # After a long wait, nobody here knows when the lease has begun.
                if self.seconds_to_renewal() <= 0:
                    self._began = yield from self._ask_to_renew()
                if self.seconds_left() > 0:
                    return Lock(self, int(response.content))
            if time.monotonic() >= end:
                raise ConflictError("another holds the lock")

    def renew(self) -> Steps[None]:
        """Tries until the lease is renewed or over. One that is over stays so."""
        while self.seconds_left() > 0:
            try:
                began = yield from self._ask_to_renew()
            except UnavailableError:
                continue
            except DkvsError:
                began = -math.inf
            if self.seconds_left() > 0:
                self._began = began
            return

    def free(self) -> Steps[bool]:
        """Returns whether the lock was held to the end. If no server answers, it ends with its lease."""
        was_held = self.seconds_left() > 0
        self._began = -math.inf
        timeout = min(self._ttl, self._servers.timeout)
        with contextlib.suppress(DkvsError):
            yield from self._servers.ask(Request("DELETE", self._path, (204, 409), self._query(), timeout=timeout))
        return was_held

    def _ask_to_renew(self) -> Steps[float]:
        """Returns the start of the new lease."""
        asked = time.monotonic()
        # The timeout leaves time for another server, should this one be frozen.
        request = Request("POST", self._path, (204, 409), self._query(), timeout=RENEW_AFTER * self._ttl)
        response = yield from self._servers.ask(request)
        return asked if response.status_code == 204 else -math.inf

    def _query(self) -> dict[str, str]:
        return {"holder": self._holder}
