"""The unit of the .deb: its syntax, and its commands under a mock of systemd."""

import dataclasses
import os
import shlex
import shutil
import socket
from pathlib import Path

from .containers import Container, Host, Mount
from .support import WAIT_MAX_S, eventually, expect, run

# Stands for the user that the package creates.
USER = (999, 999)


def check(host: Host) -> None:
    root = host.work / "installed"
    run("dpkg-deb", "--extract", host.package("*.deb"), root)
    text = (root / "usr/lib/systemd/system/dkvs.service").read_text()
    verify(host, root, text)
    # The image lends its C library.
    run("cp", "-aln", f"{host.image.root}/.", root)
    service = Service(host, root, text)

    fresh = service.start()
    fresh.exec("dkvs-client", "put", "color", "green")
    service.stop(fresh)

    key, server = root / "etc/dkvs/cluster.key", root / "usr/bin/dkvs-server"
    run(server, "keygen", key)
    settings = root / "etc/dkvs/dkvs.toml"
    settings.write_text(settings.read_text().replace("# cluster_key =", "cluster_key ="))
    credential = run(server, "keygen", key, "--client", "me", "--role", "read").strip()
    with_copy = service.start()
    expect("green" in with_copy.exec("dkvs-client", "get", "color", DKVS_CREDENTIAL=credential), "the data is kept")
    service.reload(with_copy, "needs a restart")
    service.stop(with_copy)

    os.chown(key, 0, USER[1])
    key.chmod(0o640)
    with_original = service.start()
    expect(with_original.exec("dkvs-server", "health").strip() == "ok", "health finds the service's settings")
    run(server, "keygen", key, "--add")
    service.reload(with_original, "secrets=[1, 2]")
    service.stop(with_original)


def verify(host: Host, root: Path, text: str) -> None:
    unit = host.work / "dkvs.service"
    unit.write_text(text.replace("=/usr/bin/", f"={root}/usr/bin/"))
    # An unknown setting is only a warning on stderr.
    said = run("sh", "-c", 'systemd-analyze verify --man=no "$0" 2>&1', unit)
    expect("dkvs" not in said, f"no complaint about the unit:\n{said}")


class Service:
    """Does what the unit asks of systemd, except for the sandbox."""

    def __init__(self, host: Host, root: Path, text: str) -> None:
        self.host, self.root = host, root
        self.lines = [line.split("=", 1) for line in text.splitlines() if "=" in line and not line.startswith("#")]
        self.data = host.directory("state", USER, 0o700)
        self.runtime = host.directory("runtime")
        self.socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self.socket.bind(str(self.runtime / "notify"))
        self.socket.settimeout(WAIT_MAX_S)
        (self.runtime / "notify").chmod(0o777)

    def values(self, key: str) -> list[str]:
        return [value for name, value in self.lines if name == key]

    def start(self) -> Container:
        self.load_credentials()
        [command], [directory], [state] = map(self.values, ("ExecStart", "WorkingDirectory", "StateDirectory"))
        env = {"PATH": "/usr/bin", "NOTIFY_SOCKET": "/run/notify", "CREDENTIALS_DIRECTORY": "/run"}
        image = dataclasses.replace(
            self.host.image, root=self.root, user=USER, directory=directory, env=env, entrypoint=shlex.split(command)
        )
        mounts = [
            Mount(self.data, f"/var/lib/{state}", False),
            Mount(self.runtime, "/run", True),
            Mount(self.root / "etc/dkvs", "/etc/dkvs", True),
        ]
        container = Container(self.host, "dkvs.service", image, mounts=mounts)
        container.start()
        self.hear("READY=1")
        return container

    def load_credentials(self) -> None:
        for name, default in (value.split(":", 1) for value in self.values("SetCredential")):
            (self.runtime / name).write_text(default.replace("\\n", "\n"))
        for name, path in (value.split(":", 1) for value in self.values("LoadCredential")):
            source, copy = self.root / path.lstrip("/"), self.runtime / name
            if source.exists() or not copy.exists():
                shutil.copyfile(source, copy)
            # systemd grants access by an ACL, which shows as this mode.
            os.chown(copy, 0, USER[1])
            copy.chmod(0o440)

    def reload(self, container: Container, logged: str) -> None:
        [command] = self.values("ExecReload")
        run(*shlex.split(command.replace("$$", "$")), env={"MAINPID": str(container.pid())})
        self.hear("RELOADING=1")
        self.hear("READY=1")
        eventually(lambda: logged in container.log(), f"the log says {logged}")

    def stop(self, container: Container) -> None:
        expect(container.stop() == 0, "a clean stop")
        self.hear("STOPPING=1")

    def hear(self, expected: str) -> None:
        while (message := self.socket.recv(100).decode()).startswith("EXTEND_TIMEOUT_USEC="):
            pass
        expect(message == expected, f"{expected}, not {message}")
