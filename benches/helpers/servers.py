"""What the benchmarks in Python share: server processes on loopback, a Redis client, and Markdown tables."""

import contextlib
import os
import random
import socket
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path

MIB = 1 << 20
ROOT = Path(__file__).resolve().parents[2]
# Redis databases that are not bundles.
QUORUM_KEYS = 100
REGISTERS = 101
# Tests run a benchmark too, and their own servers may be down for a while, on ports below these.
UNUSED_PORTS = random.sample(range(30_000, 32_768), 2_768)


def find_programs(given: Path | None) -> Path:
    """The folder with dkvs-server and dkvs-client. Builds them unless one is given."""
    if not given:
        build = ["cargo", "build", "--profile=dist", "--locked", "--bin", "dkvs-server", "--bin", "dkvs-client"]
        subprocess.run(build, cwd=ROOT, check=True)
    return (given or ROOT / os.environ.get("CARGO_TARGET_DIR", "target") / "dist").resolve()


def free_port() -> int:
    """Below the ports that the kernel gives to outgoing connections."""
    while True:
        port = UNUSED_PORTS.pop()
        with contextlib.suppress(OSError), socket.socket() as tcp, socket.socket(type=socket.SOCK_DGRAM) as udp:
            tcp.bind(("127.0.0.1", port))
            udp.bind(("127.0.0.1", port))
            return port


class Server:
    """A dkvs-server with both front ends."""

    def __init__(self, directory: Path, host: str = "127.0.0.1", front_host: str = "127.0.0.1") -> None:
        self.host = host
        self.front_host = front_host
        self.port, self.redis, self.http = free_port(), free_port(), free_port()
        self.directory, self.data = directory, directory / f"data-{self.port}"

    def start(self, programs: Path, settings: str) -> None:
        config = self.directory / f"{self.port}.toml"
        config.write_text(
            f'listen = "{self.host}:{self.port}"\nredis = "{self.front_host}:{self.redis}"\n'
            f'http = "{self.front_host}:{self.http}"\ndata_dir = "{self.data}"\n{settings}'
        )
        command = [str(programs / "dkvs-server"), "--config", str(config)]
        self.process = subprocess.Popen(command, cwd=self.directory, stdout=subprocess.DEVNULL)

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def cpu_seconds(self) -> float:
        fields = Path(f"/proc/{self.process.pid}/stat").read_text().rpartition(")")[2].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")

    def wait_until_ready(self) -> None:
        while self.process.poll() is None:
            with contextlib.suppress(OSError), urllib.request.urlopen(f"http://{self.front_host}:{self.http}/ready"):
                return
            time.sleep(0.1)
        sys.exit("a server did not start")

    def metric(self, name: str) -> float:
        with urllib.request.urlopen(f"http://{self.front_host}:{self.http}/metrics") as answer:
            lines = answer.read().decode().splitlines()
        return sum(float(line.split()[-1]) for line in lines if line.startswith(f"dkvs_{name}{{"))

    def counter(self, file: str, name: str) -> int:
        lines = Path(f"/proc/{self.process.pid}/{file}").read_text().splitlines()
        return next(int(line.split()[1]) for line in lines if line.startswith(f"{name}:"))

    def take_peak_memory(self) -> int:
        """The most resident bytes since the last call."""
        peak = self.counter("status", "VmHWM") << 10
        Path(f"/proc/{self.process.pid}/clear_refs").write_text("5")
        return peak

    def written(self) -> int:
        return self.counter("io", "write_bytes")

    def descriptors(self) -> int:
        return len(os.listdir(f"/proc/{self.process.pid}/fd"))

    def disk_bytes(self) -> int:
        total = 0
        for directory, _, names in os.walk(self.data):
            for name in names:
                with contextlib.suppress(FileNotFoundError):
                    total += Path(directory, name).stat().st_blocks * 512
        return total


@contextlib.contextmanager
def cluster(count: int, programs: Path, settings: str, first_redis_port: int | None = None) -> Iterator[list[Server]]:
    with tempfile.TemporaryDirectory(prefix="dkvs-bench-") as name, contextlib.ExitStack() as stack:
        servers = [Server(Path(name)) for _ in range(count)]
        servers[0].redis = first_redis_port or servers[0].redis
        Path(name, "servers.txt").write_text("".join(f"127.0.0.1 {server.port} 64\n" for server in servers))
        for server in servers:
            server.start(programs, settings)
            stack.callback(server.kill)
        for server in servers:
            server.wait_until_ready()
        yield servers


def cpu_seconds(servers: list[Server], work: Callable[[], object]) -> float:
    before = sum(server.cpu_seconds() for server in servers)
    work()
    return sum(server.cpu_seconds() for server in servers) - before


class Redis:
    """A connection to a Redis front end."""

    def __init__(self, server: Server, database: int = 0) -> None:
        self.socket = socket.create_connection((server.front_host, server.redis), timeout=60)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.replies = self.socket.makefile("rb")
        if database and (replies := self([b"SELECT", b"%d" % database])) != [b"+OK"]:
            raise ConnectionError(f"SELECT {database} has failed: {replies}")

    def __call__(self, *commands: list[bytes]) -> list[bytes | None]:
        """Sends a pipeline. A reply is a value, None, or a whole line such as +OK."""
        for command in commands:
            words = b"".join(b"$%d\r\n%s\r\n" % (len(word), word) for word in command)
            self.socket.sendall(b"*%d\r\n" % len(command) + words)
        return [self.reply() for _ in commands]

    def reply(self) -> bytes | None:
        line = self.replies.readline().rstrip()
        if not line.startswith(b"$"):
            return line
        return None if line == b"$-1" else self.replies.read(int(line[1:]) + 2)[:-2]

    def first_item(self, reply: bytes | None) -> bytes | None:
        """Reads the rest of an array without keeping it. No element may begin with an asterisk."""
        if not reply or not reply.startswith(b"*"):
            return reply
        first = None
        for _ in range(int(reply[1:])):
            item = self.first_item(self.reply())
            first = first or item
        return first


def row(*cells: object) -> None:
    print("|", " | ".join(f"{cell:.2f}" if isinstance(cell, float) else str(cell) for cell in cells), "|", flush=True)


def header(*names: str) -> None:
    row(*names)
    print("|---" * len(names) + "|")
