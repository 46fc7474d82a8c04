"""Runs operations with asyncio, on aiohttp.

A session of aiohttp works only in the event loop and the process that have made it. So each loop gets its own, which
ends with the loop or with the client.
"""

import asyncio
import contextlib
import os
import selectors
import weakref
from collections.abc import AsyncGenerator, AsyncIterator
from typing import Any, TypeAlias

import aiohttp
from aiohttp import ClientRequest
from aiohttp.connector import Connection
from yarl import URL

from ._failover import Servers
from ._http import CONNECTIONS_MAX, IDLE_SECONDS_MAX, PIECE_LEN, Attempt, Failure, Lane, Response, Steps, T

HEADER_LEN_MAX = 65_536
"""As in `http.client`. A context can exceed aiohttp's default."""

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
            await own.close()

    async def _session(self) -> "Session":
        place = (os.getpid(), asyncio.get_running_loop())
        session = self._sessions.get(place)
        if session is None:
            for process, loop in list(self._sessions):
                if loop.is_closed() and (ended := self._sessions.pop((process, loop), None)):
                    ended.abandon()
            session = self._sessions[place] = Session(self._servers)
            await session.end_with_loop()
        return session


class Session:
    """The connections of one event loop."""

    def __init__(self, servers: Servers) -> None:
        self._process = os.getpid()
        self._loop = asyncio.get_running_loop()
        self._lanes = {
            (server, lane): asyncio.Semaphore(CONNECTIONS_MAX[lane]) for server in servers.all for lane in Lane
        }
        tls = servers.tls or True
        connector = Connector(ssl=tls, limit=0, keepalive_timeout=IDLE_SECONDS_MAX, use_dns_cache=False)
        self._http = aiohttp.ClientSession(
            connector=connector,
            middlewares=[connector.send_once],
            cookie_jar=aiohttp.DummyCookieJar(),
            skip_auto_headers=["Accept-Encoding"],
            max_field_size=HEADER_LEN_MAX,
        )

    async def end_with_loop(self) -> None:
        """asyncio has no hook for the end of a loop, but it then closes all asynchronous generators."""

        async def lifetime(http: aiohttp.ClientSession) -> AsyncGenerator[None, None]:
            async with http:
                yield

        self._lifetime = lifetime(self._http)
        await anext(self._lifetime)

    async def send(self, attempt: Attempt) -> Response | Failure:
        lane = self._lanes[attempt.server, attempt.lane]
        try:
            async with asyncio.timeout(attempt.queue_seconds if lane.locked() else None):
                await lane.acquire()
        except TimeoutError:
            return Failure.full(attempt.lane)
        try:
            return Failure.closed() if self._http.closed else await self._exchange(attempt)
        except AttemptFailed as failed:
            return failed.failure
        except (aiohttp.ClientError, OSError) as error:
            return Failure.unanswered(error)
        finally:
            lane.release()

    async def close(self) -> None:
        await self._http.close()

    def abandon(self) -> None:
        """Closes it from any thread or process, as far as that is possible."""
        if self._process == os.getpid() and self._loop.is_running():
            with contextlib.suppress(RuntimeError):  # The loop has ended just now.
                self._loop.call_soon_threadsafe(lambda: self._loop.create_task(self.close()))
        else:
            # The garbage collector closes the sockets. A child must not end its parent's TLS sessions.
            self._http.detach()

    async def _exchange(self, attempt: Attempt) -> Response:
        # aiohttp has no timeout for a server that stops reading.
        upload = asyncio.timeout(None)

        async def pieces() -> AsyncIterator[bytes]:
            for piece in attempt.pieces():
                upload.reschedule(self._loop.time() + attempt.silence_seconds)
                yield piece
            upload.reschedule(self._loop.time() + attempt.silence_seconds)

        request = self._http.request(
            attempt.method,
            # aiohttp would resolve the keys "." and ".." in a URL that is given as text.
            URL(attempt.server.origin + attempt.target, encoded=True),
            headers=attempt.headers,
            data=pieces() if len(attempt.body) > PIECE_LEN else attempt.body or None,
            allow_redirects=False,
            timeout=aiohttp.ClientTimeout(connect=attempt.connect_seconds, sock_read=attempt.silence_seconds),
        )
        async with upload, request as response:
            headers = {name.lower(): value for name, value in response.headers.items()}
            return Response(attempt.server, response.status, headers, await response.read())


class AttemptFailed(Exception):
    """Carries a failure through aiohttp, which repeats a PUT or a DELETE after the errors that it knows."""

    def __init__(self, failure: Failure) -> None:
        self.failure = failure


class Connector(aiohttp.TCPConnector):
    """Hands out only live connections, and tells failures before a request from those after it."""

    def __init__(self, **options: Any) -> None:
        super().__init__(**options)
        self._used: weakref.WeakSet[object] = weakref.WeakSet()
        self._transports: dict[ClientRequest, asyncio.Transport | None] = {}

    async def send_once(self, request: ClientRequest, send: aiohttp.ClientHandlerType) -> aiohttp.ClientResponse:
        try:
            return await send(request)
        except BaseException as error:
            # aiohttp closes in order, which keeps the socket open for as long as a frozen server reads nothing.
            if transport := self._transports.get(request):
                with contextlib.suppress(AttributeError):  # Some versions of asyncio, if TLS has ended already.
                    transport.abort()
            if isinstance(error, aiohttp.ClientError | OSError):
                raise AttemptFailed(Failure.unanswered(error)) from None
            raise
        finally:
            self._transports.pop(request, None)

    async def connect(self, req: ClientRequest, *arguments: Any, **options: Any) -> Connection:
        while True:
            try:
                connection = await super().connect(req, *arguments, **options)
            except aiohttp.ClientConnectorError as error:
                raise AttemptFailed(Failure.unconnected(error.__cause__ or error)) from None
            except (aiohttp.ClientError, OSError) as error:
                raise AttemptFailed(Failure.unconnected(error)) from None
            # A new connection may have something to read: the tickets of TLS, or the 503 of a full server.
            is_new = connection.protocol not in self._used
            self._used.add(connection.protocol)
            if is_new or _is_quiet(connection):
                self._transports[req] = connection.transport
                return connection
            connection.close()

    def __del__(self, _warnings: Any = None) -> None:
        """A program need not close its client, so aiohttp must not log an error for that."""


def _is_quiet(connection: Connection) -> bool:
    """Asks the kernel, because a loop that was blocked has not yet seen that the server closed the connection."""
    if connection.transport is None or (sock := connection.transport.get_extra_info("socket")) is None:
        return False
    # `select` fails on high descriptors, except on Windows, which has no `poll`.
    with getattr(selectors, "PollSelector", selectors.SelectSelector)() as selector:
        selector.register(sock.fileno(), selectors.EVENT_READ)
        return not selector.select(0)


def _abandon_all(sessions: Sessions) -> None:
    for session in list(sessions.values()):
        session.abandon()
