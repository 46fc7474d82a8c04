"""Runs operations with asyncio, on aiohttp.

A session of aiohttp works only in the event loop and the process that have made it. So each loop gets its own, which
ends with the loop or with the client.
"""

import asyncio
import contextlib
import os
import threading
import time
import weakref
from collections.abc import AsyncGenerator, AsyncIterator, Callable
from typing import TypeAlias

import aiohttp
from yarl import URL

from ._connector import AttemptFailed, Connector
from ._failover import Servers
from ._http import CONNECTIONS_MAX, HEADER_LEN_MAX, PIECE_LEN, Attempt, Failure, Lane, LaneProgress, Response, Steps, T

GRACE_SECONDS = 0.1

Sessions: TypeAlias = dict[tuple[int, asyncio.AbstractEventLoop], "Session"]
"""By process id and event loop."""


class AsyncioTransport:
    def __init__(self, servers: Servers) -> None:
        self._servers = servers
        self._sessions: Sessions = {}
        weakref.finalize(self, _abandon_all, self._sessions)

    async def run(self, steps: Steps[T]) -> T:
        try:
            step = next(steps)
            while True:
                if isinstance(step, Attempt):
                    session = await self._session()
                    step = steps.send(await session.send(step))
                else:
                    await asyncio.sleep(step)
                    step = next(steps)
        except StopIteration as end:
            value: T = end.value
            return value

    async def close(self) -> None:
        self._servers.is_closed = True
        own = self._sessions.pop((os.getpid(), asyncio.get_running_loop()), None)
        _abandon_all(self._sessions)
        if own is not None:
            own.close()
            await asyncio.sleep(0)  # The loop closes the sockets in its next round.

    async def _session(self) -> "Session":
        place = (os.getpid(), asyncio.get_running_loop())
        session = self._sessions.get(place)
        if session is None:
            for other_place, other in list(self._sessions.items()):
                if other.is_orphaned():
                    self._sessions.pop(other_place, None)
                    other.abandon()
            session = self._sessions[place] = Session(self._servers)
            await anext(session.lifetime)
        return session


class Session:
    """The connections of one event loop."""

    def __init__(self, servers: Servers) -> None:
        self._process = os.getpid()
        self._thread = threading.current_thread()
        self._loop = asyncio.get_running_loop()
        self._queues = {(server, lane): LaneQueue(lane) for server in servers.all for lane in Lane}
        self._connector = Connector(servers.tls())
        self._http = aiohttp.ClientSession(
            connector=self._connector,
            middlewares=[self._connector.send_once],
            cookie_jar=aiohttp.DummyCookieJar(),
            skip_auto_headers=["Accept-Encoding"],
            max_field_size=HEADER_LEN_MAX,
        )
        self._attempts = 0
        self._is_loop_ending = False
        self.lifetime = self._until_loop_ends()

    async def send(self, attempt: Attempt) -> Response | Failure:
        queue = self._queues[attempt.server, attempt.lane]
        queued = time.monotonic()
        if not await queue.enter(attempt, queued):
            return Failure.full(attempt.lane)
        self._attempts += 1
        try:
            if self._http.closed:
                return Failure.closed()
            if queue.progress.has_fallen_silent(queued):
                return Failure.behind_silence()
            outcome = await self._outcome_of(attempt)
            queue.progress.note(outcome)
            return outcome
        finally:
            queue.leave()
            self._attempts -= 1
            self._hang_up_if_done()

    def close(self) -> None:
        """It needs no task, which a loop that is about to end would destroy with an error in the log."""
        self._http.detach()
        self._connector.is_ended = True
        self._connector.abort_all()
        with contextlib.suppress(StopIteration):
            self.lifetime.aclose().send(None)

    def abandon(self) -> None:
        """Closes it from any thread or process, as far as that is possible."""
        if self._process == os.getpid() and self._loop.is_running():
            with contextlib.suppress(RuntimeError):  # The loop has ended just now.
                self._loop.call_soon_threadsafe(self.close)
        else:
            # The garbage collector closes the sockets. A child must not touch its parent's loop.
            self._http.detach()

    def is_orphaned(self) -> bool:
        return self._loop.is_closed() or not (self._loop.is_running() or self._thread.is_alive())

    async def _until_loop_ends(self) -> AsyncGenerator[None, None]:
        """asyncio has no hook for the end of a loop, but it then closes all asynchronous generators."""
        try:
            yield
        finally:
            self._is_loop_ending = True
            self._hang_up_if_done()

    def _hang_up_if_done(self) -> None:
        # The program's own generators end at the same time, and may still make calls.
        if self._is_loop_ending and self._attempts == 0 and self._process == os.getpid():
            self._connector.abort_all()

    async def _outcome_of(self, attempt: Attempt) -> Response | Failure:
        try:
            return await self._exchange(attempt)
        except AttemptFailed as failed:
            return failed.failure
        except (aiohttp.ClientError, OSError) as error:
            return Failure.unanswered(error)

    async def _exchange(self, attempt: Attempt) -> Response:
        # aiohttp's timeout begins after the upload, so it misses a server that stops reading.
        due = time.monotonic() + attempt.silence_seconds

        async def pieces() -> AsyncIterator[bytes]:
            nonlocal due
            for piece in attempt.pieces():
                due = time.monotonic() + attempt.silence_seconds
                yield piece

        is_long = len(attempt.body) > PIECE_LEN
        upload = _timeout(lambda: due - time.monotonic()) if is_long else contextlib.nullcontext()
        request = self._http.request(
            attempt.method,
            # aiohttp would resolve the keys "." and ".." in a URL that is given as text.
            URL(attempt.server.origin + attempt.target, encoded=True),
            headers=attempt.headers,
            data=pieces() if is_long else attempt.body or None,
            allow_redirects=False,
            timeout=aiohttp.ClientTimeout(connect=attempt.connect_seconds, sock_read=attempt.silence_seconds),
        )
        async with upload, request as response:
            headers = {name.lower(): value for name, value in response.headers.items()}
            return Response(attempt.server, response.status, headers, await response.read())


class LaneQueue:
    """The attempts that wait for the connections of one lane to one server."""

    def __init__(self, lane: Lane) -> None:
        self._free = asyncio.Semaphore(CONNECTIONS_MAX[lane])
        self.progress = LaneProgress()

    async def enter(self, attempt: Attempt, queued: float) -> bool:
        if not self._free.locked():
            return await self._free.acquire()
        try:
            async with _timeout(lambda: self.progress.queue_seconds_left(attempt, queued)):
                return await self._free.acquire()
        except TimeoutError:
            return False

    def leave(self) -> None:
        self._free.release()


@contextlib.asynccontextmanager
async def _timeout(seconds_left: Callable[[], float]) -> AsyncIterator[None]:
    """As `asyncio.timeout`, with an end that moves. A loop that was blocked gets a moment to see what has arrived."""
    loop = asyncio.get_running_loop()
    timer: asyncio.TimerHandle

    def look(has_had_grace: bool) -> None:
        nonlocal timer
        if (seconds := seconds_left()) > 0:
            timer = loop.call_later(seconds, look, False)
        elif not has_had_grace:
            timer = loop.call_later(GRACE_SECONDS, look, True)
        else:
            limit.reschedule(loop.time())

    async with asyncio.timeout(None) as limit:
        timer = loop.call_later(seconds_left(), look, False)
        try:
            yield
        finally:
            timer.cancel()


def _abandon_all(sessions: Sessions) -> None:
    for session in list(sessions.values()):
        session.abandon()
