"""Takes, renews and frees a lock.

A lease counts from the moment at which its request left. The servers count from a later one, so the holder gives up
before anybody else can get the lock, unless its process is frozen.
"""

import math
import os
import sys
import time
import uuid

from ._arguments import Data, check, checked, escaped
from ._errors import ConflictError, DkvsError, LockLostError, UnavailableError
from ._failover import POLL, Request, Servers
from ._http import Steps

RENEW_AFTER = 1 / 3
GIVE_UP_AFTER = 4 / 5
"""Parts of the lease. The last fifth is the holder's time to stop."""

FREE_AGAIN_AFTER = (0.1, 1.0)
"""Seconds. The request that frees a lock can overtake an interrupted one that takes it."""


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
    def __init__(self, servers: Servers, name: Data, db: int, ttl: float, wait: float | None) -> None:
        servers.check_open()
        check("db", db)
        check("ttl", ttl)
        checked({"wait": wait}, ["wait"])
        self._servers = servers
        self._path = f"locks/{db}/{escaped(name)}"
        self._holder = uuid.uuid4().hex
        self._process = os.getpid()
        self._ttl = float(ttl)
        self._wait = math.inf if wait is None else float(wait)
        self._began = -math.inf
        self.has_unanswered_claim = False
        """Whether a request that takes the lock may still be on its way."""

    def seconds_left(self) -> float:
        return self._began + GIVE_UP_AFTER * self._ttl - _now()

    def seconds_to_renewal(self) -> float:
        return self._began + RENEW_AFTER * self._ttl - _now()

    def take(self) -> Steps[Lock]:
        end = _now() + self._wait
        while True:
            asked = _now()
            poll = min(POLL, max(0.0, end - asked))
            query = {"holder": self._holder, "ttl": self._ttl, "wait": poll}
            request = Request("PUT", self._path, (200, 409), query, wait=poll)
            self.has_unanswered_claim = True
            try:
                response = yield from self._servers.ask(request)
            except DkvsError:
                # Only `close` gives a request up before its time is over.
                self.has_unanswered_claim = self._servers.is_closed
                raise
            self.has_unanswered_claim = False
            if response.status == 200:
                self._began = asked
                # After a long wait, nobody here knows when the lease has begun.
                if self.seconds_to_renewal() <= 0:
                    self._began = yield from self._ask_to_renew()
                if self.seconds_left() > 0:
                    return Lock(self, int(response.body))
            if _now() >= end:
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

    def end(self) -> bool:
        """Stops the renewals, and returns whether the lease has lasted until now."""
        has_lasted = self.seconds_left() > 0
        self._began = -math.inf
        return has_lasted

    def free(self) -> Steps[bool]:
        """Frees the lock or leaves its queue. Returns `False` if the servers say that it was gone before."""
        # A child that was forked inside the block leaves that block too, while its parent still holds the lock.
        if os.getpid() != self._process:
            return True
        request = self._request("DELETE", min(self._ttl, self._servers.timeout))
        try:
            response = yield from self._servers.ask(request)
        except DkvsError:
            return True  # The lock ends with its lease.
        if response.status == 204:
            self.has_unanswered_claim = False
            return True
        # A copy whose answer was lost may have freed it.
        return request.may_have_run

    def _ask_to_renew(self) -> Steps[float]:
        """Returns the start of the new lease."""
        self._servers.check_open()
        asked = _now()
        # The timeout leaves time for another server, should this one be frozen.
        response = yield from self._servers.ask(self._request("POST", RENEW_AFTER * self._ttl))
        return asked if response.status == 204 else -math.inf

    def _request(self, method: str, timeout: float) -> Request:
        return Request(method, self._path, (204, 409), {"holder": self._holder}, timeout=timeout, is_for_lease=True)


def _now() -> float:
    # A lease also runs out while this machine is suspended, and Linux's monotonic clock then stands still.
    if sys.platform == "linux":
        return time.clock_gettime(time.CLOCK_BOOTTIME)
    return time.monotonic()
