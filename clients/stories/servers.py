"""Real servers for the stories, and stand-ins for proxies and faults. `DKVS_SERVER` names the program."""

import contextlib
import os
import posixpath
import random
import re
import signal
import socket
import struct
import subprocess
import tempfile
import threading
from pathlib import Path
from urllib.parse import quote, unquote_to_bytes, urlsplit

SERVER = os.environ["DKVS_SERVER"]


def random_network():
    """Addresses on loopback at which no other test has the same ports."""
    return f"127.{random.randrange(1, 255)}.{random.randrange(255)}"


class Processes:
    def __init__(self):
        self.temporary = tempfile.TemporaryDirectory()
        self.directory = Path(self.temporary.name)
        self.running = {}

    def launch(self, name, *arguments):
        """Starts a server, and returns its banner."""
        with open(self.directory / f"{name}.log", "a") as log:
            server = subprocess.Popen([SERVER, *arguments], cwd=self.directory, stdout=subprocess.PIPE, stderr=log)
        self.running[name] = server
        banner = ""
        while "Ctrl-C" not in banner:
            line = server.stdout.readline().decode()
            if not line:
                with self:
                    raise AssertionError((self.directory / f"{name}.log").read_text())
            banner += line
        return banner

    def kill(self, name):
        with self.running.pop(name) as server:
            server.kill()

    def signal(self, name, number):
        self.running[name].send_signal(number)

    def run(self, *command):
        return subprocess.run(command, cwd=self.directory, check=True, capture_output=True, text=True).stdout

    def make_certificate(self, hosts):
        names = ",".join(f"IP:{host}" for host in hosts)
        request = (
            "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -subj /CN=test -keyout tls.key -out tls.crt"
        )
        self.run("openssl", *request.split(), "-addext", f"subjectAltName={names}")

    def __enter__(self):
        return self

    def __exit__(self, *_):
        for name in list(self.running):
            self.kill(name)
        self.temporary.cleanup()


class Cluster(Processes):
    """Three servers, each a process with its own HTTP front end."""

    def __init__(self, is_secure=False):
        super().__init__()
        network = random_network()
        self.hosts = [f"{network}.{number}" for number in (1, 2, 3)]
        self.urls = [f"{'https' if is_secure else 'http'}://{host}:8080" for host in self.hosts]
        (self.directory / "servers.txt").write_text("".join(f"{host} 1234 16\n" for host in self.hosts))
        security = self.make_secrets() if is_secure else 'insecure = true\nhttp_hosts = ["kv.example.org"]\n'
        for server, host in enumerate(self.hosts):
            settings = (
                f'listen = "{host}:1234"\nhttp = "{host}:8080"\nring_file = "servers.txt"\ndata_dir = "{server}"\n'
            )
            (self.directory / f"{server}.toml").write_text(settings + security)
            self.start(server)

    def start(self, server):
        self.launch(server, "--config", f"{server}.toml")

    def make_secrets(self):
        self.run(SERVER, "keygen", "cluster.key")
        self.make_certificate(self.hosts)
        return 'cluster_key = "cluster.key"\ntls_cert = "tls.crt"\ntls_key = "tls.key"\n'

    def credential(self, role):
        return self.run(SERVER, "keygen", "--client", role, "--role", role)


class Datacenters(Processes):
    def __init__(self):
        super().__init__()
        arguments = f"--datacenters --memory --base-port 0 --redis off --http {random_network()}.1:8080"
        self.eu, self.us = re.findall(r"http://\S+", self.launch("all", *arguments.split()))

    def cut(self):
        self.switch(signal.SIGUSR1)

    def restore(self):
        self.switch(signal.SIGUSR2)

    def switch(self, number):
        self.signal("all", number)
        assert self.running["all"].stdout.readline().startswith(b"The link is")


class Nginx(Processes):
    """Runs the `nginx.conf` of the manual in front of a cluster, also below `/dkvs`."""

    def __init__(self, cluster):
        super().__init__()
        guide = (Path(__file__).parents[2] / "docs/guides/http.md").read_text()
        config, below_a_path = re.findall(r"```nginx\n(.*?)```", guide, re.DOTALL)
        self.address = (f"{random_network()}.1", 8443)
        self.url = f"https://{self.address[0]}:8443"
        self.ca_file = str(self.directory / "tls.crt")
        self.make_certificate([self.address[0]])
        paths = "".join(f"{kind}_temp_path t;" for kind in ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"])
        for old, new in [
            ("http {", f"daemon off; master_process off; pid pid; http {{ access_log off; {paths}"),
            ("listen 443", f"listen {self.address[0]}:8443"),
            ("location / {", below_a_path + "location / {"),
            *((f"kv{number}:", f"{host}:") for number, host in enumerate(cluster.hosts, 1)),
        ]:
            config = config.replace(old, new)
        (self.directory / "nginx.conf").write_text(config)
        self.running["nginx"] = subprocess.Popen(["nginx", "-p", self.directory, "-c", "nginx.conf", "-e", "stderr"])

    def is_listening(self):
        with socket.socket() as probe:
            return probe.connect_ex(self.address) == 0


def context_after_crashes(key, crashes):
    """What so many crashes leave in a key, as a context that a cluster without a cluster key accepts."""
    token = struct.pack(">BH", 2, crashes) + b"".join(struct.pack(">QIQ", 1, epoch + 1, 1) for epoch in range(crashes))
    return (token + struct.pack(">Q", siphash(struct.pack(">Q", len(key)) + key + token))).hex()


def siphash(data):
    """SipHash-2-4 with a key of zeros."""
    v = list(struct.unpack(">4Q", b"somepseudorandomlygeneratedbytes"))

    def rotated(word, bits):
        return (word << bits | word >> 64 - bits) % 2**64

    def mix(rounds):
        for a, b, bits, rotation in [(0, 1, 13, 32), (2, 3, 16, 0), (0, 3, 21, 0), (2, 1, 17, 32)] * rounds:
            v[a] = (v[a] + v[b]) % 2**64
            v[b] = rotated(v[b], bits) ^ v[a]
            v[a] = rotated(v[a], rotation)

    for (word,) in struct.iter_unpack("<Q", data + bytes(7 - len(data) % 8) + bytes([len(data) % 256])):
        v[3] ^= word
        mix(2)
        v[0] ^= word
    v[2] ^= 0xFF
    mix(4)
    return v[0] ^ v[1] ^ v[2] ^ v[3]


class Listener:
    """Runs `serve` on a thread for each connection."""

    def __init__(self):
        self.listener = socket.create_server(("127.0.0.1", 0), backlog=1024)
        self.url = f"http://127.0.0.1:{self.listener.getsockname()[1]}"
        self.connections = []
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self):
        while True:
            client, _ = self.listener.accept()
            self.connections.append(client)
            threading.Thread(target=self.serve, args=[client], daemon=True).start()


class Echo(Listener):
    """A server at which each key is its own value. Keys that begin with `held`, `lost` or `junk` fare so."""

    def __init__(self):
        self.requests, self.release = [], threading.Event()
        super().__init__()

    def serve(self, client):
        with client, contextlib.suppress(OSError):
            while request := message(client):
                self.requests.append(request)
                key = unquote_to_bytes(re.search(rb"/v2/[^? ]*/([^? ]*)", request)[1].replace(b"~", b"%"))
                if key.startswith(b"held"):
                    self.release.wait()
                if key.startswith(b"lost"):
                    return
                status, body = (200, key) if request.startswith(b"GET") else (204, b"")
                head = b'HTTP/1.1 %d X\r\nDKVS-Context: none\r\nETag: "1"\r\nContent-Length: %d\r\n\r\n'
                client.sendall(b"junk\r\n\r\n" if key.startswith(b"junk") else head % (status, len(body)) + body)

    def open(self):
        return sum(client.fileno() >= 0 for client in self.connections)

    def hang_up(self):
        for client in self.connections:
            with contextlib.suppress(OSError):
                client.shutdown(socket.SHUT_RDWR)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.release.set()
        self.hang_up()


class PathProxy(Listener):
    """Serves below `/dkvs`. As nginx does there, it decodes the path, and resolves its dots and slashes."""

    def __init__(self, url):
        self.target = (urlsplit(url).hostname, urlsplit(url).port)
        super().__init__()

    def serve(self, client):
        def resolved(path):
            return quote(posixpath.normpath(unquote_to_bytes(path[0])).removeprefix(b"/dkvs")).encode()

        with client, socket.create_connection(self.target) as server:
            while request := message(client):
                server.sendall(re.sub(rb"/[^? ]*", resolved, request, count=1))
                client.sendall(message(server))


class LossyProxy(Listener):
    """Forwards reads. Of a write it forwards the request, waits for the answer, and then sends `instead` and hangs up."""

    def __init__(self, url, instead=b""):
        self.target, self.instead = (urlsplit(url).hostname, urlsplit(url).port), instead
        self.lost = 0
        super().__init__()

    def serve(self, client):
        with client, socket.create_connection(self.target) as server:
            while request := message(client):
                server.sendall(request)
                answer = message(server)
                if not request.startswith(b"GET") and not answer.startswith(b"HTTP/1.1 5"):
                    self.lost += 1
                    client.sendall(self.instead)
                    return
                client.sendall(answer)


def message(connection):
    """Reads a request or a response, or nothing if the connection has ended."""
    data = b""
    while chunk := connection.recv(65536):
        data += chunk
        head, is_whole, body = data.partition(b"\r\n\r\n")
        length = re.search(rb"(?i)content-length: (\d+)", head)
        if is_whole and len(body) >= (int(length[1]) if length else 0):
            return data
    return b""
