"""A small client of DKVS for clusters without a key, written from docs/internals/protocol.md.

    python3 tests/clients/small_client.py PORT        writes a value at 127.0.0.1:PORT, and reads it

It needs the package `cryptography`. It leaves out long values, new handshakes and retries at other servers.
"""

import hashlib
import hmac
import os
import socket
import struct
import sys
import time

from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey, X25519PublicKey
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

HELLO, ANSWER, SEALED = 1, 2, 3
CLIENT_REQUEST, ADMIN_REQUEST = 0x01, 0x03
NOTICES = range(0xC0, 0xC5)
TIMEOUT_MS = 1000


def header(kind, receiver, counter):
    return b"DK" + bytes([2, kind]) + struct.pack(">IQ", receiver, counter)


def nonce(counter):
    return bytes(4) + struct.pack(">Q", counter)


class Handshake:
    """The caller's side of Noise NNpsk0_25519_AESGCM_SHA256."""

    def __init__(self, prologue, pre_shared_key):
        self.hash = self.chain = b"Noise_NNpsk0_25519_AESGCM_SHA256"  # It has 32 bytes.
        self.pre_shared_key = pre_shared_key
        self.mix_hash(prologue)

    def mix_hash(self, data):
        self.hash = hashlib.sha256(self.hash + data).digest()

    def derive(self, material, count):
        secret = hmac.digest(self.chain, material, "sha256")
        keys = [b""]
        for number in range(1, count + 1):
            keys.append(hmac.digest(secret, keys[-1] + bytes([number]), "sha256"))
        return keys[1:]

    def mix_key(self, material):
        self.chain, self.key = self.derive(material, 2)

    def hello(self, payload):
        self.chain, mixed, self.key = self.derive(self.pre_shared_key, 3)
        self.mix_hash(mixed)
        self.secret = X25519PrivateKey.generate()
        public = self.secret.public_key().public_bytes_raw()
        self.mix_hash(public)
        self.mix_key(public)
        sealed = AESGCM(self.key).encrypt(nonce(0), payload, self.hash)
        self.mix_hash(sealed)
        return public + sealed

    def answer(self, message):
        public, sealed = message[:32], message[32:]
        self.mix_hash(public)
        self.mix_key(public)
        self.mix_key(self.secret.exchange(X25519PublicKey.from_public_bytes(public)))
        payload = AESGCM(self.key).decrypt(nonce(0), sealed, self.hash)
        return payload, self.derive(b"", 2)


def number(value):
    for limit, mark, layout in [(1 << 16, b"\xfb", "<H"), (1 << 32, b"\xfc", "<I"), (1 << 64, b"\xfd", "<Q")]:
        if value < 251:
            return bytes([value])
        if value < limit:
            return mark + struct.pack(layout, value)
    raise ValueError(value)


def text(value):
    return number(len(value)) + value


class Body:
    """Reads the fields of a body."""

    def __init__(self, data):
        self.data = data

    def raw(self, count):
        taken, self.data = self.data[:count], self.data[count:]
        return taken

    def number(self):
        first = self.raw(1)[0]
        return first if first < 251 else int.from_bytes(self.raw({251: 2, 252: 4, 253: 8}[first]), "little")

    def text(self):
        return self.raw(self.number())

    def option(self, read):
        return read() if self.number() else None

    def list(self, read):
        return [read() for _ in range(self.number())]


class Client:
    def __init__(self, port):
        self.socket = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        self.socket.connect(("127.0.0.1", port))
        self.socket.settimeout(0.2)
        self.session = int.from_bytes(os.urandom(8), "big")
        self.request_id = self.counter = 0
        self.shake_hands()
        self.ask_for_ring()

    def shake_hands(self):
        # Without a key, everybody has the secret number 0, the role "server" and the name "open".
        prologue = header(HELLO, 0, 0) + struct.pack(">HBB", 0, 4, 4) + b"open"
        handshake = Handshake(prologue, bytes(32))
        hello = prologue + handshake.hello(struct.pack(">IQQ", 1, self.session, 0))
        answer = self.exchange(lambda: hello, lambda datagram: datagram[3] == ANSWER and datagram)
        introduction, (self.seals, self.opens) = handshake.answer(answer[16:])
        self.channel, _session, self.clock = struct.unpack(">IQQ", introduction)
        self.told = time.monotonic()

    def exchange(self, datagram, wanted):
        """Sends datagrams until one comes that is wanted."""
        deadline = time.monotonic() + 10
        while time.monotonic() < deadline:
            self.socket.send(datagram())
            try:
                if answer := wanted(self.socket.recv(65536)):
                    return answer
            except TimeoutError:
                pass
        raise TimeoutError("the server does not answer")

    def call(self, kind, body):
        self.request_id += 1
        elapsed = int((time.monotonic() - self.told) * 1_000_000 * 1023 / 1024)
        expiry = self.clock + elapsed + 2_000 * TIMEOUT_MS
        frame = bytes([kind]) + struct.pack(">QIQ", self.request_id, len(body), expiry) + body

        def datagram():
            head = header(SEALED, self.channel, self.counter)
            sealed = AESGCM(self.seals).encrypt(
                nonce(self.counter), struct.pack(">Q", self.request_id) + frame, head
            )
            self.counter += 1
            return head + sealed

        return self.exchange(datagram, self.answer)

    def answer(self, datagram):
        """The answer to the latest request, if the datagram has it."""
        frames = AESGCM(self.opens).decrypt(bytes(4) + datagram[8:16], datagram[16:], datagram[:16])[8:]
        while frames and frames[0]:
            kind, (request_id, length) = frames[0], struct.unpack(">QI", frames[1:13])
            if request_id == self.request_id and kind not in NOTICES:
                return Body(frames[13 : 13 + length])
            frames = frames[13 + length :]
        return None

    def ask_for_ring(self):
        body = self.call(ADMIN_REQUEST, number(11) + number(0))
        assert body.number() == 12, "it is an answer to Ring"

        def server():
            host, port, nodes, zone = body.text(), body.number(), body.number(), body.text()
            return " ".join([host.decode(), str(port), str(nodes), zone.decode()]).strip() + "\n"

        def layout():
            return body.number(), body.list(server)

        epoch, old, new = body.number(), layout(), body.option(layout)
        disks = body.list(lambda: f"{body.text().decode()} {body.number():016x}\n")
        lost = body.list(lambda: f"{body.text().decode()}\n")
        protocol, self.n = body.number(), (new or old)[0]
        self.r, self.w = body.number(), body.number()
        if epoch == 0:
            lines = ["dkvs ring 1\n", *old[1]]
        else:
            layouts = [f"{copies} {len(servers)}\n{''.join(servers)}\n" for copies, servers in filter(None, [old, new])]
            lines = ["dkvs view 1\n", f"{epoch}\n", *layouts, *disks, *lost, f"{protocol}\n"]
        self.ring = int.from_bytes(hashlib.sha256("".join(lines).encode()).digest()[:8], "big")

    def put(self, key, value):
        numbers = number(self.n) + number(self.w)
        operation = number(self.session) + number(self.request_id)
        # No context; not forwarded, the server's own durability, no expiry, not sloppy, a new value.
        fields = [number(0), number(self.ring), text(key), number(0), text(value), b"\0", numbers, operation]
        body = self.call(CLIENT_REQUEST, b"".join([*fields, number(TIMEOUT_MS), bytes(5)]))
        assert body.number() == 0, "the put succeeds"

    def get(self, key):
        """All siblings, latest first; None for a deletion."""
        fields = [number(1), number(self.ring), text(key), number(self.n), number(self.r), number(TIMEOUT_MS)]
        body = self.call(CLIENT_REQUEST, b"".join([*fields, bytes(1)]))
        assert body.number() == 1, "the get succeeds"

        def found():
            value = body.text() if body.number() == 0 else None
            _written, _expires = body.number(), body.option(body.number)
            return value

        return body.list(found)


if __name__ == "__main__":
    client = Client(int(sys.argv[1]))
    client.put(b"color", b"green")
    print(client.get(b"color"))
