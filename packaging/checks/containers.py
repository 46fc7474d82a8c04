"""Runs the image as a container engine would, with util-linux alone.

A container has a read-only root, its own user, process IDs and address, and only the variables that it is given. All share
one bridge. As in Docker and Kubernetes, its /etc/hosts has its own name from the start. That file also stands for DNS.
"""

import itertools
import json
import os
import shutil
import signal
import subprocess
import tarfile
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from .support import WAIT_MAX_S, expect, run

SUBNET = "10.77.0"
LOG_SHOWN_MAX = 4000


@dataclass(frozen=True)
class Mount:
    source: Path
    target: str
    is_read_only: bool


@dataclass(frozen=True)
class Image:
    name: str
    root: Path
    user: tuple[int, int]
    directory: str
    env: Mapping[str, str]
    entrypoint: list[str]
    health: list[str]

    @staticmethod
    def unpack(archive: Path, directory: Path) -> "Image":
        """Reads the format of `docker save`."""
        with tarfile.open(archive) as outer:
            outer.extractall(directory)
        [manifest] = json.loads((directory / "manifest.json").read_text())
        config = json.loads((directory / manifest["Config"]).read_text())["config"]
        root = directory / "root"
        root.mkdir()
        for layer in manifest["Layers"]:
            run("tar", "--numeric-owner", "-xpf", directory / layer, "-C", root)
        uid, gid = map(int, config["User"].split(":"))
        env = dict(variable.split("=", 1) for variable in config["Env"])
        kind, *health = config["Healthcheck"]["Test"]
        expect(kind == "CMD", "the image's check needs no shell")
        return Image(manifest["RepoTags"][0], root, (uid, gid), config["WorkingDir"], env, config["Entrypoint"], health)


class Host:
    """The machine that containers run on. Create it in new mount and network namespaces."""

    def __init__(self, work: Path) -> None:
        self.work = work
        self.image = Image.unpack(self.package("*-image-*.tar"), work / "image")
        self.names: dict[str, str] = {}
        self.containers: list[Container] = []
        self.numbers = itertools.count(2)
        run("mount", "-t", "tmpfs", "tmpfs", "/run")
        run("ip", "link", "add", "lan", "up", "type", "bridge")
        run("ip", "address", "add", f"{SUBNET}.1/24", "dev", "lan")

    def package(self, pattern: str) -> Path:
        [path] = (self.work / "out").glob(pattern)
        return path

    def directory(self, name: str, owner: tuple[int, int] = (0, 0), mode: int = 0o755) -> Path:
        path = self.work / name
        path.mkdir(parents=True)
        os.chown(path, *owner)
        path.chmod(mode)
        return path

    def publish(self, container: "Container") -> None:
        """Lets the other containers resolve this one's name."""
        self.names[container.name] = container.address
        for other in self.containers:
            other.learn(self.names)

    def print_logs(self) -> None:
        for container in self.containers:
            print(f"--- {container.name}\n{container.log()[-LOG_SHOWN_MAX:]}")

    def remove_containers(self) -> None:
        for container in self.containers:
            if container.process:
                container.process.kill()
                container.process.wait()
        self.containers.clear()
        self.names.clear()


class Container:
    def __init__(
        self, host: Host, name: str, image: Image, env: Mapping[str, str] | None = None, mounts: Sequence[Mount] = ()
    ) -> None:
        number = next(host.numbers)
        self.name, self.image, self.address = name, image, f"{SUBNET}.{number}"
        self.env = {**image.env, **(env or {})}
        self.process: subprocess.Popen[bytes] | None = None
        self.root = host.work / f"root-{number}"
        self.log_file = host.work / f"log-{number}"
        self.log_file.touch()
        self.network = f"net-{number}"
        self.hosts = host.work / f"hosts-{number}"
        self.learn(host.names)
        self._mount([*mounts, Mount(self.hosts, "/etc/hosts", True)])
        self._connect()
        host.containers.append(self)

    def learn(self, names: Mapping[str, str]) -> None:
        known = {self.name: self.address} | {name: address for name, address in names.items() if name != self.name}
        # In place, because this very file is mounted. It is never empty in between.
        self.hosts.touch()
        with self.hosts.open("r+") as file:
            file.write("".join(f"{address} {name}\n" for name, address in known.items()))
            file.truncate()

    def _mount(self, mounts: Sequence[Mount]) -> None:
        run("cp", "-al", self.image.root, self.root)
        (self.root / "proc").mkdir(exist_ok=True)
        points = [self.root / mount.target.lstrip("/") for mount in mounts]
        for mount, point in zip(mounts, points, strict=True):
            expect(mount.source.exists(), f"{mount.source} exists")
            if mount.source.is_dir():
                point.mkdir(parents=True, exist_ok=True)
            else:
                point.touch()
        run("mount", "--bind", "-o", "ro", self.root, self.root)
        for mount, point in zip(mounts, points, strict=True):
            run("mount", "--bind", "-o", "ro" if mount.is_read_only else "rw", mount.source, point)

    def _connect(self) -> None:
        run("ip", "netns", "add", self.network)
        run("ip", "link", "add", self.network, "type", "veth", "peer", "name", "eth0", "netns", self.network)
        run("ip", "link", "set", self.network, "master", "lan", "up")
        for command in (f"address add {self.address}/24 dev eth0", "link set eth0 up", "link set lo up"):
            run("ip", "-netns", self.network, *command.split())

    def _command(self, command: Sequence[str]) -> list[str]:
        # The container's PATH must not decide where these two are found.
        nsenter, unshare = (shutil.which(name) or name for name in ("nsenter", "unshare"))
        uid, gid = self.image.user
        isolation = ["--pid", "--kill-child", "--mount-proc", f"--root={self.root}", f"--wd={self.image.directory}"]
        user = [f"--setuid={uid}", f"--setgid={gid}"]
        return [nsenter, f"--net=/run/netns/{self.network}", unshare, *isolation, *user, *command]

    def start(self, arguments: Sequence[str] = ()) -> None:
        """Starts the entry point as process 1."""
        with self.log_file.open("ab") as log:
            command = self._command([*self.image.entrypoint, *arguments])
            self.process = subprocess.Popen(command, env=self.env, stdout=log, stderr=log)

    def exec(self, *command: str, **env: str) -> str:
        """Runs a command beside the entry point. It must succeed."""
        return run(*self._command(command), env={**self.env, **env})

    def pid(self) -> int:
        assert self.process
        return int(Path(f"/proc/{self.process.pid}/task/{self.process.pid}/children").read_text())

    def stop(self) -> int:
        """Sends SIGTERM, and returns the exit status."""
        assert self.process
        os.kill(self.pid(), signal.SIGTERM)
        return self.process.wait(WAIT_MAX_S)

    def log(self) -> str:
        return self.log_file.read_text()
