"""Flask-Limiter, with one application on each front end. Arguments: their addresses. Prints "done" if all share
one exact limit."""

import sys
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

from flask import Flask, request
from flask_limiter import Limiter

LIMIT = 20


def application(address, strategy):
    app = Flask(__name__)
    limiter = Limiter(
        lambda: request.args["user"],
        app=app,
        storage_uri=f"redis://{address}",
        storage_options={"socket_timeout": 60},
        strategy=strategy,
        key_prefix=strategy,
        headers_enabled=True,
    )

    @app.get("/")
    @limiter.limit(f"{LIMIT} per hour")
    def index():
        return "hello"

    return app


def check(strategy):
    apps = [application(address, strategy) for address in sys.argv[1:]]

    def get(number, user="ada"):
        return apps[number % len(apps)].test_client().get(f"/?user={user}")

    with ThreadPoolExecutor(6) as threads:
        statuses = Counter(response.status_code for response in threads.map(get, range(50)))
    assert statuses == {200: LIMIT, 429: 50 - LIMIT}, (strategy, statuses)
    refused = get(0).headers
    assert refused["X-RateLimit-Remaining"] == "0" and 3000 < int(refused["Retry-After"]) <= 3601, refused
    remaining = [int(get(number, "bob").headers["X-RateLimit-Remaining"]) for number in range(3)]
    assert remaining == [LIMIT - 1, LIMIT - 2, LIMIT - 3], (strategy, remaining)


check("fixed-window")
check("moving-window")
# Its script has two keys, so it needs a bundle.
if not sys.argv[1].endswith("/101"):
    check("sliding-window-counter")
print("done")
