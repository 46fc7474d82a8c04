"""Network namespaces, which end with the benchmark and leave the machine's network alone. They need root and `ip`."""

import contextlib
import ctypes
import os
import subprocess
from collections.abc import Iterator

CLONE_NEWNET = 0x4000_0000
LIBC = ctypes.CDLL(None, use_errno=True)


class Namespace:
    """At first it has only loopback."""

    def __init__(self) -> None:
        with coming_back():
            check(LIBC.unshare(CLONE_NEWNET))
            self.descriptor = current_namespace()
        self.ip("link set lo up")

    @contextlib.contextmanager
    def inside(self) -> Iterator[None]:
        """Sockets and processes that this thread makes meanwhile belong to the namespace."""
        with coming_back():
            check(LIBC.setns(self.descriptor, CLONE_NEWNET))
            yield

    def ip(self, *steps: str) -> None:
        with self.inside():
            subprocess.run(["ip", "-batch", "-"], input="\n".join(steps), text=True, check=True)


def check(result: int) -> None:
    if result != 0:
        raise OSError(ctypes.get_errno(), "network namespaces need root")


def current_namespace() -> int:
    return os.open("/proc/thread-self/ns/net", os.O_RDONLY)


@contextlib.contextmanager
def coming_back() -> Iterator[None]:
    """Returns this thread to its namespace in the end."""
    before = current_namespace()
    try:
        yield
    finally:
        check(LIBC.setns(before, CLONE_NEWNET))
        os.close(before)
