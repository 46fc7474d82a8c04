"""Takes a Flask, a FastAPI and an Express shop through an orderly restart, a kill and a freeze of a server.

No answer may belong to another key, no id may be given twice, no process may end, and only documented errors may occur.
Every customer must complete a visit before, during and after each fault.

clients/check runs it. This Python needs dkvs, flask, gunicorn, fastapi and uvicorn, and DKVS_SERVER names the server.
"""

import argparse
import contextlib
import os
import signal
import socket
import subprocess
import sys
import threading
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor, wait
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parent.parent / "stories"))

from customers import DEADLINE_SECONDS, Customer, audit
from servers import Cluster

CUSTOMERS_PER_SHOP = 4
WORKERS = 3
GUNICORN = (
    f"-m gunicorn --preload --workers {WORKERS} --threads 2 --no-control-socket --bind fd://{{fd}} flask_shop:app"
)
UVICORN = "-m uvicorn --no-access-log --fd {fd} fastapi_shop:app"


class Shop:
    """A running application. It inherits a listening socket, in which requests wait until it has started."""

    def __init__(self, name: str, command: list[str], cluster: Cluster) -> None:
        self.name = name
        self.log: Path = cluster.directory / f"{name}.log"
        with socket.create_server(("127.0.0.1", 0)) as listener, self.log.open("w") as log:
            port = listener.getsockname()[1]
            self.process = subprocess.Popen(
                [word.replace("{fd}", str(listener.fileno())) for word in command],
                cwd=Path(__file__).parent,
                env=os.environ | {"DKVS_URLS": ",".join(cluster.urls)},
                stdout=log,
                stderr=log,
                pass_fds=[listener.fileno()],
                process_group=0,
            )
        self.customers = [Customer(name, number, port) for number in range(CUSTOMERS_PER_SHOP)]

    def check(self) -> None:
        log = self.log.read_text()
        assert self.process.poll() is None, f"{self.name} has ended"
        assert "Traceback" not in log, f"{self.name} has logged an exception"
        # gunicorn hides the end of a worker by starting another.
        if self.name == "flask":
            assert log.count("Booting worker") == WORKERS, "a worker of gunicorn has ended"

    def close(self) -> None:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait()


# Clients use one server until it fails, and then the next. So the faults follow them from server to server.


@contextlib.contextmanager
def restart(cluster: Cluster) -> Iterator[None]:
    cluster.signal(0, signal.SIGTERM)
    cluster.running[0].communicate(timeout=DEADLINE_SECONDS)
    yield
    cluster.start(0)


@contextlib.contextmanager
def kill(cluster: Cluster) -> Iterator[None]:
    cluster.kill(1)
    yield
    cluster.start(1)


@contextlib.contextmanager
def freeze(cluster: Cluster) -> Iterator[None]:
    cluster.signal(2, signal.SIGSTOP)
    yield
    cluster.signal(2, signal.SIGCONT)


def wait_for_visits(runs: dict[Customer, Future[None]]) -> None:
    """Waits until each customer has ended the step that is under way, and then taken every step of a visit."""
    goals = {customer: customer.steps_done + 1 + len(customer.visit) for customer in runs}
    deadline = time.monotonic() + DEADLINE_SECONDS
    while behind := [customer.name for customer, goal in goals.items() if customer.steps_done < goal]:
        assert time.monotonic() < deadline, f"these customers make no progress: {behind}"
        for failed in wait(runs.values(), timeout=0.05).done:
            failed.result()


def shop_through(fault: contextlib.AbstractContextManager[None], customers: list[Customer]) -> None:
    stop = threading.Event()
    with ThreadPoolExecutor(len(customers)) as threads:
        runs = {customer: threads.submit(customer.run, stop) for customer in customers}
        try:
            wait_for_visits(runs)
            with fault:
                wait_for_visits(runs)
            wait_for_visits(runs)
        finally:
            stop.set()
    for run in runs.values():
        run.result()


def run_faults(cluster: Cluster, shops: list[Shop]) -> None:
    customers = [customer for shop in shops for customer in shop.customers]
    for fault in restart, kill, freeze:
        for customer in customers:
            customer.expects_crash = fault is not restart
            customer.outcomes.clear()
        shop_through(fault(cluster), customers)
        for shop in shops:
            outcomes = sum((customer.outcomes for customer in shop.customers), Counter[str]())
            counts = ", ".join(f"{count} {outcome}" for outcome, count in outcomes.most_common())
            print(f"{fault.__name__}, {shop.name}: {counts}", flush=True)
            shop.check()
        assert all(server.poll() is None for server in cluster.running.values()), "a server has ended"
        audit(customers)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("express_shop", type=Path, help="express-shop.mjs, in a folder that has dkvs and express")
    commands = {
        "flask": [sys.executable, *GUNICORN.split()],
        "fastapi": [sys.executable, *UVICORN.split()],
        "express": ["node", str(parser.parse_args().express_shop.resolve()), "{fd}"],
    }
    # The shops have process groups of their own, so they would outlive a plain SIGTERM.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with Cluster() as cluster, contextlib.ExitStack() as stack:
        shops = [stack.enter_context(contextlib.closing(Shop(name, commands[name], cluster))) for name in commands]
        try:
            run_faults(cluster, shops)
        except Exception:
            for log in sorted(cluster.directory.glob("*.log")):
                print(f"--- the end of {log.name}\n{log.read_text()[-2000:]}", file=sys.stderr)
            raise


if __name__ == "__main__":
    main()
