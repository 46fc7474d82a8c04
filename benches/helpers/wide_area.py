"""Two network namespaces with a slow link between them. It needs root, `ip` and /dev/net/tun.

Each has one address, on a TUN device. A process carries the IP packets from one device to the other, so UDP and TCP
meet the same delay, and a cut loses packets as a real one does.
"""

import collections
import ctypes
import fcntl
import multiprocessing
import os
import select
import struct
import time

from .namespaces import Namespace

TUNSETIFF, IFF_TUN, IFF_NO_PI = 0x4004_54CA, 0x0001, 0x1000


class Site(Namespace):
    """One end of the link."""

    def __init__(self, address: str, peer: str) -> None:
        super().__init__()
        self.address = address
        with self.inside():
            self.device = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
            fcntl.ioctl(self.device, TUNSETIFF, struct.pack("16sH", b"far", IFF_TUN | IFF_NO_PI))
        self.ip(f"address add {address} peer {peer} dev far", "link set far up txqueuelen 20000")


class Link:
    """Its values may be changed at any time."""

    def __init__(self, round_trip_s: float) -> None:
        self.sites = Site("10.1.0.1", "10.2.0.1"), Site("10.2.0.1", "10.1.0.1")
        self.round_trip_s = multiprocessing.RawValue(ctypes.c_double, round_trip_s)
        self.is_cut = multiprocessing.RawValue(ctypes.c_bool, False)
        # In both directions together, with all headers from IP on.
        self.carried_bytes = multiprocessing.RawValue(ctypes.c_int64, 0)
        self.carrier = multiprocessing.get_context("fork").Process(target=self.carry, daemon=True)
        self.carrier.start()

    def carry(self) -> None:
        one, other = (site.device for site in self.sites)
        queue: collections.deque[tuple[float, int, bytes]] = collections.deque()
        while True:
            wait_s = max(queue[0][0] - time.monotonic(), 0) if queue else None
            ready, _, _ = select.select([one, other], [], [], wait_s)
            for source in ready:
                packet = os.read(source, 1 << 16)
                if not self.is_cut.value:
                    self.carried_bytes.value += len(packet)
                    queue.append((time.monotonic() + self.round_trip_s.value / 2, one + other - source, packet))
            while queue and queue[0][0] <= time.monotonic():
                _, target, packet = queue.popleft()
                os.write(target, packet)
