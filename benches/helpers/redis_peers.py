"""Other servers of the Redis protocol, on loopback. Each syncs every write."""

import contextlib
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

from helpers.servers import Redis, Server

START_SECONDS_MAX = 60


@contextlib.contextmanager
def real_redis(directory: Path, port: int | None = None) -> Iterator[Server]:
    server = Server(directory)
    server.redis = port or server.redis
    # It gets enough databases to take the numbers of DKVS.
    options = f"--port {server.redis} --bind 127.0.0.1 --databases 128 --appendonly yes --appendfsync always".split()
    with running(server, ["redis-server", *options, "--save", ""], b"role:master"):
        yield server


@contextlib.contextmanager
def valkey_cluster(count: int, directory: Path) -> Iterator[list[Server]]:
    """A primary, and then its replicas. The primary does not wait for them."""
    servers = [Server(directory) for _ in range(count)]
    with contextlib.ExitStack() as stack:
        for server in servers:
            server.data.mkdir()
            options = f"--port {server.redis} --bind 127.0.0.1 --dir {server.data} --appendonly yes"
            options += " --appendfsync always --repl-diskless-sync-delay 0"
            ready = b"role:master"
            if server is not servers[0]:
                options += f" --replicaof 127.0.0.1 {servers[0].redis}"
                ready = b"master_link_status:up"
            stack.enter_context(running(server, ["valkey-server", *options.split(), "--save", ""], ready))
        yield servers


@contextlib.contextmanager
def kvrocks_cluster(count: int, directory: Path) -> Iterator[list[Server]]:
    """A primary, and then its replicas. The primary does not wait for them."""
    servers = [Server(directory) for _ in range(count)]
    with contextlib.ExitStack() as stack:
        for server in servers:
            settings = f"bind 127.0.0.1\nport {server.redis}\ndir {server.data}\nrocksdb.write_options.sync yes\n"
            # Only the writes of different workers share a sync, and a benchmark has up to 50 connections.
            settings += "workers 64\nreplication-group-sync yes\n"
            ready = b"role:master"
            if server is not servers[0]:
                settings += f"slaveof 127.0.0.1 {servers[0].redis}\n"
                ready = b"master_link_status:up"
            config = directory / f"{server.redis}.conf"
            config.write_text(settings)
            stack.enter_context(running(server, ["kvrocks", "-c", str(config)], ready))
        yield servers


@contextlib.contextmanager
def running(server: Server, command: list[str], ready: bytes) -> Iterator[None]:
    """Starts a server, and waits until its INFO contains `ready`."""
    server.process = subprocess.Popen(command, cwd=server.directory, stdout=subprocess.DEVNULL)
    try:
        deadline = time.monotonic() + START_SECONDS_MAX
        while ready not in replication_info(server):
            if server.process.poll() is not None or time.monotonic() > deadline:
                sys.exit(f"{command[0]} did not start")
            time.sleep(0.1)
        yield
    finally:
        server.kill()


def replication_info(server: Server) -> bytes:
    try:
        return Redis(server)([b"INFO", b"replication"])[0] or b""
    except OSError:
        return b""
