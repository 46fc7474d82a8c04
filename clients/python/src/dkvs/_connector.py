"""Makes aiohttp send each request once, on a live connection, and tell whether it has left."""

import asyncio
import contextlib
import selectors
import ssl
import weakref
from typing import Any

import aiohttp
from aiohttp import ClientRequest
from aiohttp.connector import Connection

from ._http import IDLE_SECONDS_MAX, Failure


class AttemptFailed(Exception):
    """Carries a failure through aiohttp, which repeats a PUT or a DELETE after the errors that it knows."""

    def __init__(self, failure: Failure) -> None:
        self.failure = failure


class Connector(aiohttp.TCPConnector):
    def __init__(self, tls: ssl.SSLContext | None) -> None:
        super().__init__(
            ssl=tls or True,
            limit=0,
            keepalive_timeout=IDLE_SECONDS_MAX,
            resolver=aiohttp.ThreadedResolver(),
            use_dns_cache=False,
        )
        self.is_ended = False
        self._used: weakref.WeakSet[Any] = weakref.WeakSet()
        self._transports: dict[ClientRequest, asyncio.Transport | None] = {}

    async def send_once(self, request: ClientRequest, send: aiohttp.ClientHandlerType) -> aiohttp.ClientResponse:
        try:
            return await send(request)
        except BaseException as error:
            _abort(self._transports.get(request))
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
            if self.is_ended:
                connection.close()
                raise AttemptFailed(Failure.closed())
            # A new connection may have something to read: the tickets of TLS, or the 503 of a full server.
            is_new = connection.protocol not in self._used
            self._used.add(connection.protocol)
            if is_new or _is_quiet(connection):
                self._transports[req] = connection.transport
                return connection
            connection.close()

    def abort_all(self) -> None:
        for protocol in list(self._used):
            _abort(protocol.transport)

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


def _abort(transport: asyncio.Transport | None) -> None:
    """An orderly close would keep the socket open for as long as a frozen server reads nothing."""
    if transport is not None:
        with contextlib.suppress(AttributeError):  # Some versions of asyncio raise it if TLS has ended already.
            transport.abort()
