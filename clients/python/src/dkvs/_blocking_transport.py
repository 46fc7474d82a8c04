"""Runs operations with blocking sockets, on `http.client`.

A connection belongs to one attempt at a time, and returns to its pool only after a whole response. So no exception,
not even one from a signal handler, can leave an answer for the next caller. Each process has pools of its own.
"""

import contextlib
import os
import socket
import ssl
import threading
import time
import weakref
from collections import deque
from dataclasses import dataclass
from http.client import HTTPConnection, HTTPException, HTTPSConnection

from ._failover import Servers
from ._http import CONNECTIONS_MAX, IDLE_SECONDS_MAX, Attempt, Failure, Lane, LaneProgress, Response, Server, Steps, T
from ._long_headers import LongHeaderResponse

TICK_SECONDS_MAX = 0.1


class BlockingTransport:
    def __init__(self, servers: Servers) -> None:
        self._servers = servers
        self._pools_by_process: dict[int, dict[tuple[Server, Lane], Pool]] = {}

    def run(self, steps: Steps[T]) -> T:
        try:
            step = next(steps)
            while True:
                if isinstance(step, Attempt):
                    step = steps.send(self._send(step))
                else:
                    time.sleep(step)
                    step = next(steps)
        except StopIteration as end:
            value: T = end.value
            return value

    def close(self) -> None:
        """Ends long polls at once. Other requests that have left still get their answers."""
        self._servers.is_closed = True
        for (_, lane), pool in self._pools().items():
            _close_all(pool.idle)
            if lane is Lane.POLLS:
                pool.interrupt()

    def _pools(self) -> dict[tuple[Server, Lane], "Pool"]:
        # A child that used its parent's sockets would read the answers of others. The process id also reveals a fork
        # from C, as in uWSGI, which runs no hook of Python.
        process = os.getpid()
        if process not in self._pools_by_process:
            pools = {(server, lane): Pool(CONNECTIONS_MAX[lane]) for server in self._servers.all for lane in Lane}
            self._pools_by_process.setdefault(process, pools)
            for ancestor in self._pools_by_process.keys() - {process}:
                self._pools_by_process.pop(ancestor, None)
        return self._pools_by_process[process]

    def _send(self, attempt: Attempt) -> Response | Failure:
        pool = self._pools()[attempt.server, attempt.lane]
        ticket = Ticket(threading.Event())
        queued = time.monotonic()
        try:
            pool.join(ticket)
            while not ticket.admitted.wait(max(0.0, pool.progress.queue_seconds_left(attempt, queued))):
                if pool.progress.queue_seconds_left(attempt, queued) <= 0:
                    return Failure.full(attempt.lane)
            if pool.progress.has_fallen_silent(queued):
                return Failure.behind_silence()
            outcome = self._send_admitted(attempt, pool, ticket)
            pool.progress.note(outcome)
            return outcome
        finally:
            pool.leave(ticket)

    def _send_admitted(self, attempt: Attempt, pool: "Pool", ticket: "Ticket") -> Response | Failure:
        began = time.monotonic()
        try:
            ticket.connection = pool.take_idle() or self._connect(attempt)
        except OSError as error:
            if _is_callers_timeout(error, began + attempt.connect_seconds):
                raise
            return Failure.unconnected(error)
        # From here on, `close` finds the connection. A closed client still frees its locks.
        if self._servers.is_closed and attempt.lane is not Lane.LEASES:
            return Failure.closed()
        try:
            response = _exchange(ticket.connection, attempt)
        except (OSError, HTTPException) as error:
            if _is_callers_timeout(error, began + attempt.silence_seconds):
                raise
            return Failure.unanswered(error)
        if not self._servers.is_closed:
            pool.keep_connection(ticket)
        return response

    def _connect(self, attempt: Attempt) -> HTTPConnection:
        server = attempt.server
        seconds = attempt.connect_seconds
        connection: HTTPConnection
        if server.is_tls:
            connection = HTTPSConnection(server.host, server.port, timeout=seconds, context=self._servers.tls())
        else:
            connection = HTTPConnection(server.host, server.port, timeout=seconds)
        connection.response_class = LongHeaderResponse
        connection.connect()
        return connection


@dataclass(eq=False)
class Ticket:
    """The place of one attempt in a pool."""

    admitted: threading.Event
    connection: HTTPConnection | None = None


@dataclass
class IdleConnection:
    connection: HTTPConnection
    since: float


class Pool:
    """The connections of one lane to one server.

    Tickets are admitted in order. With `threading.Semaphore`, threads that call in a loop would starve those that wait.
    """

    def __init__(self, connections_max: int) -> None:
        self._connections_max = connections_max
        # A signal handler may use the client while its own thread has the lock.
        self._lock = threading.RLock()
        self._waiting: deque[Ticket] = deque()
        self._running: set[Ticket] = set()
        self.idle: deque[IdleConnection] = deque()
        self.progress = LaneProgress()
        weakref.finalize(self, _close_all, self.idle)

    def join(self, ticket: Ticket) -> None:
        with self._lock:
            self._waiting.append(ticket)
            self._admit()

    def leave(self, ticket: Ticket) -> None:
        with self._lock:
            if ticket in self._running:
                self._running.remove(ticket)
            elif ticket in self._waiting:
                self._waiting.remove(ticket)
            if ticket.connection is not None:
                ticket.connection.close()
            self._admit()

    def take_idle(self) -> HTTPConnection | None:
        """The connection that was used last, so that those of a burst grow old and are closed."""
        while True:
            try:
                with self._lock:
                    while time.monotonic() - self.idle[0].since > IDLE_SECONDS_MAX:
                        self.idle.popleft().connection.close()
                    connection = self.idle.pop().connection
            except IndexError:
                return None
            if _is_quiet(connection.sock):
                return connection
            connection.close()

    def keep_connection(self, ticket: Ticket) -> None:
        connection = ticket.connection
        ticket.connection = None
        if connection is not None and connection.sock is not None:
            self.idle.append(IdleConnection(connection, time.monotonic()))

    def interrupt(self) -> None:
        """Wakes the threads that wait for answers. Each then closes its own connection."""
        with self._lock:
            for ticket in self._running:
                if (connection := ticket.connection) and (sock := connection.sock):
                    with contextlib.suppress(OSError):
                        # `SSLSocket.shutdown` would take the TLS state from under the other thread.
                        socket.socket.shutdown(sock, socket.SHUT_RDWR)

    def _admit(self) -> None:
        while self._waiting and len(self._running) < self._connections_max:
            ticket = self._waiting.popleft()
            self._running.add(ticket)
            ticket.admitted.set()


def _exchange(connection: HTTPConnection, attempt: Attempt) -> Response:
    connection.sock.settimeout(attempt.silence_seconds)
    # A proxy may refuse a long body, and hang up before its end. Its answer can still be read.
    with contextlib.suppress(ConnectionError, ssl.SSLError):
        connection.request(attempt.method, attempt.target, attempt.pieces() if attempt.body else None, attempt.headers)
    with connection.getresponse() as response:
        headers = {name.lower(): value for name, value in response.getheaders()}
        return Response(attempt.server, response.status, headers, response.read())


def _is_callers_timeout(error: Exception, due: float) -> bool:
    """A signal handler may raise the same class as a socket. But a socket waits until it is due, within a tick."""
    return isinstance(error, TimeoutError) and error.errno is None and time.monotonic() < due - TICK_SECONDS_MAX


def _is_quiet(sock: socket.socket) -> bool:
    """An idle connection has something to read only if its server has given it up."""
    try:
        sock.settimeout(0)
        sock.recv(1)
    except OSError as error:
        return isinstance(error, BlockingIOError | ssl.SSLWantReadError)
    return False


def _close_all(idle: deque[IdleConnection]) -> None:
    # It takes no lock, because after a fork the holder of that lock may not exist.
    with contextlib.suppress(IndexError):
        while True:
            idle.pop().connection.close()
