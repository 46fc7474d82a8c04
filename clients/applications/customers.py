"""Customers who use a shop, and check each of its answers."""

import contextlib
import json
import random
import threading
import time
from collections import Counter
from dataclasses import dataclass
from http.client import HTTPConnection
from itertools import pairwise

DEADLINE_SECONDS = 120
TOO_LONG = bytes(9_000_000)

SLOW_SECONDS = 1
"""No timeout of a shop's client is shorter, so a slow machine does not explain a quicker failure."""


class DocumentedError(Exception):
    """The shop's client has raised an error that the manual allows for this request."""


@dataclass(order=True)
class Restock:
    """The fencing token of a lock, and two order numbers that were taken under it."""

    token: int
    first: int
    last: int


class Customer:
    def __init__(self, shop: str, number: int, port: int) -> None:
        self.name = f"{shop}-{number}"
        self.port = port
        self.expects_crash = False
        # If all customers took the lock, a slow machine would have them do little but wait for it.
        errands = [self.restock] if number % 2 else [self.upload, self.upload_too_much]
        self.visit = [self.log_in, self.order] * 3 + errands
        random.Random(self.name).shuffle(self.visit)
        self.steps_done = 0
        self.outcomes: Counter[str] = Counter()
        self.numbers: list[int] = []
        self.restocks: list[Restock] = []

    def run(self, stop: threading.Event) -> None:
        """Makes the same visit again and again, and repeats each step until it succeeds."""
        while not stop.is_set():
            with contextlib.suppress(DocumentedError):
                self.visit[self.steps_done % len(self.visit)]()
                self.steps_done += 1

    def log_in(self) -> None:
        self.write_and_read(f"/sessions/{self.name}", f"session of {self.name}".encode())

    def upload(self) -> None:
        self.write_and_read(f"/uploads/{self.name}", f"upload of {self.name};".encode() * 5_000)

    def upload_too_much(self) -> None:
        self.ask("PUT", f"/uploads/{self.name}", TOO_LONG, expected="InvalidRequestError")

    def order(self) -> None:
        self.numbers.append(json.loads(self.ask("POST", "/orders"))["number"])

    def restock(self) -> None:
        restock = Restock(**json.loads(self.ask("POST", "/restock")))
        self.restocks.append(restock)
        self.numbers += [restock.first, restock.last]

    def write_and_read(self, path: str, value: bytes) -> None:
        self.ask("PUT", path, value)
        answer = self.ask("GET", path)
        assert answer == value, f"{path} has the answer of another key: {answer[:100]!r}"

    def ask(self, method: str, path: str, body: bytes = b"", expected: str = "OK") -> bytes:
        began = time.monotonic()
        with contextlib.closing(HTTPConnection("127.0.0.1", self.port, timeout=DEADLINE_SECONDS)) as connection:
            connection.request(method, path, body)
            response = connection.getresponse()
            answer = response.read()
        outcome = "OK" if response.status == 200 else answer.decode().partition(":")[0]
        self.outcomes[outcome] += 1
        if outcome == expected:
            return answer
        allowed = self.allowed_errors(method, path, time.monotonic() - began)
        assert outcome in allowed, f"{self.name}: {method} {path} ends with {response.status} {answer[:500]!r}"
        raise DocumentedError

    def allowed_errors(self, method: str, path: str, seconds: float) -> set[str]:
        # Healthy servers and orderly restarts fail no request, unless its time runs out.
        if not self.expects_crash and seconds < SLOW_SECONDS:
            return set()
        errors = {"UnavailableError"}
        if method != "GET":
            errors.add("UnknownOutcomeError")
        if path == "/restock":
            errors |= {"ConflictError", "LockLostError"}
        return errors


def audit(customers: list[Customer]) -> None:
    """Checks what no customer can see alone. All shops share the register and the lock."""
    numbers = Counter(number for customer in customers for number in customer.numbers)
    repeated = [number for number, count in numbers.items() if count > 1]
    assert not repeated, f"order numbers were given twice: {repeated}"
    for earlier, later in pairwise(sorted(restock for customer in customers for restock in customer.restocks)):
        assert earlier.token < later.token, f"a fencing token was given twice: {earlier}, {later}"
        assert earlier.last < later.first, f"the lock had two holders: {earlier}, {later}"
