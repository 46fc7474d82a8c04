"""Hosts on one switch, each in a network namespace. Cuts need `nft`."""

import contextlib
import os
import subprocess
from collections.abc import Iterator

from helpers.namespaces import Namespace

CLIENT_ADDRESS = "10.3.0.254"


class Host(Namespace):
    def __init__(self, switch: Namespace, number: int) -> None:
        super().__init__()
        self.address = f"10.3.0.{number}"
        switch.ip(
            f"link add name port{number} type veth peer name eth0 netns /proc/{os.getpid()}/fd/{self.descriptor}",
            f"link set port{number} master switch up",
        )
        self.ip(f"address add {self.address}/24 dev eth0", "link set eth0 up")


class Network(Namespace):
    """Clients run in this namespace, which also has the switch."""

    def __init__(self, hosts: int) -> None:
        super().__init__()
        self.ip("link add name switch type bridge", f"address add {CLIENT_ADDRESS}/24 dev switch", "link set switch up")
        self.hosts = [Host(self, number + 1) for number in range(hosts)]

    @contextlib.contextmanager
    def cut(self, host: Host, from_clients: bool) -> Iterator[None]:
        """Loses all packets between this host and the others."""
        others: dict[str, Namespace] = {other.address: other for other in self.hosts if other is not host}
        if from_clients:
            others[CLIENT_ADDRESS] = self
        with contextlib.ExitStack() as stack:
            stack.enter_context(dropping(host, list(others)))
            for other in others.values():
                stack.enter_context(dropping(other, [host.address]))
            yield


@contextlib.contextmanager
def dropping(receiver: Namespace, senders: list[str]) -> Iterator[None]:
    """Receivers drop the packets, because a sender that dropped them would get an error from its kernel."""
    nft(
        receiver,
        "add table ip cut",
        "add chain ip cut input { type filter hook input priority 0; }",
        *(f"add rule ip cut input ip saddr {sender} drop" for sender in senders),
    )
    try:
        yield
    finally:
        nft(receiver, "delete table ip cut")


def nft(namespace: Namespace, *steps: str) -> None:
    with namespace.inside():
        subprocess.run(["nft", "; ".join(steps)], check=True)
