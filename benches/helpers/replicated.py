"""DKVS, and Redis with Sentinel, behind one interface. Call both from inside their network."""

import abc
import contextlib
import subprocess
import sys
import time
from pathlib import Path

from helpers.bundles import SETTINGS, send
from helpers.local_area import Host
from helpers.redis_peers import replication_info
from helpers.servers import Redis, Server

RECOVERY_SECONDS_MAX = 180


class System(abc.ABC):
    """A server and a sentinel on each host."""

    name: str
    sentinels: dict[Host, Server]

    @abc.abstractmethod
    def start(self, host: Host) -> None:
        """Starts the host's processes on the data that they have left."""

    @abc.abstractmethod
    def kill(self, host: Host) -> None:
        """Kills all processes of the host."""

    @abc.abstractmethod
    def leader(self) -> Host:
        """The host that orders the writes to database 0."""

    @abc.abstractmethod
    def is_healthy(self) -> bool:
        """Whether the system could survive a fault now."""

    def wait_until_healthy(self) -> None:
        deadline = time.monotonic() + RECOVERY_SECONDS_MAX
        while time.monotonic() < deadline:
            with contextlib.suppress(OSError):
                if self.is_healthy():
                    return
            time.sleep(0.5)
        sys.exit(f"{self.name} is not healthy after {RECOVERY_SECONDS_MAX} seconds")


class Dkvs(System):
    name = "DKVS"

    def __init__(self, hosts: list[Host], directory: Path, programs: Path) -> None:
        self.programs = programs
        self.servers = self.sentinels = servers_on(hosts, directory)
        self.server_list = directory / "servers.txt"
        self.server_list.write_text("".join(f"{server.host} {server.port} 64\n" for server in self.servers.values()))

    def start(self, host: Host) -> None:
        with host.inside():
            self.servers[host].start(self.programs, SETTINGS + 'insecure = true\ntls = "off"\n')

    def kill(self, host: Host) -> None:
        self.servers[host].kill()

    def leader(self) -> Host:
        """The bundle's proposer, which is the server that counts its writes."""
        before = {host: self.proposed(host) for host in self.servers}
        for server in self.servers.values():
            send(Redis(server), ["INCR probe"])
        return max(before, key=lambda host: self.proposed(host) - before[host])

    def proposed(self, host: Host) -> float:
        return self.servers[host].metric("register_commands_total")

    def is_healthy(self) -> bool:
        for server in self.servers.values():
            if Redis(server)([b"PING"], [b"SET", b"ready", b"yes"]) != [b"+PONG", b"+OK"]:
                return False
        status = [str(self.programs / "dkvs-client"), "--servers", str(self.server_list), "status"]
        return subprocess.run(status, capture_output=True, check=False).returncode == 0


class RedisWithSentinel(System):
    name = "Redis"

    def __init__(self, hosts: list[Host], directory: Path, down_after_ms: int, settings: list[str]) -> None:
        self.servers = servers_on(hosts, directory)
        self.sentinels = servers_on(hosts, directory)
        master = f"{hosts[0].address} {self.servers[hosts[0]].redis}"
        for host in hosts:
            role = [] if host is hosts[0] else [f"replicaof {master}"]
            configure_redis(self.servers[host], "appendonly yes", "appendfsync always", 'save ""', *role, *settings)
            configure_redis(
                self.sentinels[host],
                f"sentinel monitor mymaster {master} {len(hosts) // 2 + 1}",
                f"sentinel down-after-milliseconds mymaster {down_after_ms}",
                # After a split vote the sentinels wait twice this long, which by default is six minutes.
                f"sentinel failover-timeout mymaster {3 * down_after_ms}",
            )

    def start(self, host: Host) -> None:
        for server, options in ((self.servers[host], []), (self.sentinels[host], ["--sentinel"])):
            command = ["redis-server", "redis.conf", *options]
            with host.inside():
                server.process = subprocess.Popen(command, cwd=server.data, stdout=subprocess.DEVNULL)

    def kill(self, host: Host) -> None:
        self.servers[host].kill()
        self.sentinels[host].kill()

    def leader(self) -> Host:
        return self.hosts_with(b"role:master")[0]

    def hosts_with(self, field: bytes) -> list[Host]:
        return [host for host, server in self.servers.items() if field in replication_info(server)]

    def is_healthy(self) -> bool:
        replicas = len(self.servers) - 1
        masters = self.hosts_with(b"connected_slaves:%d" % replicas)
        if not masters or len(self.hosts_with(b"master_link_status:up")) != replicas:
            return False
        master = self.servers[masters[0]]
        view = f"status=ok,address={master.host}:{master.redis},slaves={replicas},sentinels={len(self.sentinels)}"
        infos = (Redis(sentinel)([b"INFO"])[0] or b"" for sentinel in self.sentinels.values())
        return all(view.encode() in info and b"sentinel_tilt:0" in info for info in infos)


def servers_on(hosts: list[Host], directory: Path) -> dict[Host, Server]:
    return {host: Server(directory, host.address, front_host=host.address) for host in hosts}


def configure_redis(server: Server, *settings: str) -> None:
    """Redis records each failover in this file, so a restart must not write it anew."""
    server.data.mkdir()
    lines = [f"bind {server.host}", f"port {server.redis}", "protected-mode no", *settings]
    (server.data / "redis.conf").write_text("\n".join(lines) + "\n")
