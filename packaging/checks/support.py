"""Commands, expectations and small clients."""

import http.client
import socket
import subprocess
import time
from collections.abc import Callable, Mapping
from pathlib import Path

PACKAGING = Path(__file__).resolve().parent.parent
REPOSITORY = PACKAGING.parent

# Longer than any step, even on a slow machine.
WAIT_MAX_S = 120


class Failed(Exception):
    """A check has found a fault, or cannot run."""


def expect(holds: object, claim: str) -> None:
    if not holds:
        raise Failed(f"expected: {claim}")


def run(*command: str | Path, cwd: Path | None = None, env: Mapping[str, str] | None = None) -> str:
    """Returns the output of a command that must succeed."""
    ended = subprocess.run(command, check=False, cwd=cwd, env=env, capture_output=True, text=True, timeout=WAIT_MAX_S)
    if ended.returncode != 0:
        raise Failed(f"{' '.join(map(str, command))} ended with {ended.returncode}:\n{ended.stdout}{ended.stderr}")
    return ended.stdout


def eventually(attempt: Callable[[], object], claim: str) -> None:
    """Repeats `attempt` until it returns something true. An error counts as not yet."""
    deadline = time.monotonic() + WAIT_MAX_S
    while True:
        try:
            if last := attempt():
                return
        except (Failed, OSError, http.client.HTTPException) as error:
            last = error
        expect(time.monotonic() < deadline, f"{claim}, but: {last}")
        time.sleep(0.1)


def http_get(address: str, port: int, path: str, headers: Mapping[str, str] | None = None) -> str:
    """Returns the body of an answer that must be 200."""
    connection = http.client.HTTPConnection(address, port, timeout=15)
    try:
        connection.request("GET", path, headers=headers or {})
        answer = connection.getresponse()
        body = answer.read().decode()
    finally:
        connection.close()
    expect(answer.status == 200, f"200 for {address}:{port}{path}, not {answer.status} {body}")
    return body


def redis(address: str, port: int, credential: str | None, command: str) -> str:
    """Returns the reply to a command, which must be a status or a string of one line."""
    with socket.create_connection((address, port), timeout=WAIT_MAX_S) as connection, connection.makefile() as replies:
        for line in [f"AUTH {credential}", command] if credential else [command]:
            connection.sendall(f"{line}\r\n".encode())
            reply = replies.readline().strip()
            expect(reply[:1] in ("+", "$") and reply != "$-1", f"a reply to {command}, not {reply}")
        return replies.readline().strip() if reply.startswith("$") else reply[1:]
