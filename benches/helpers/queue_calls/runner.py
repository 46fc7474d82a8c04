"""The command line of the programs in Python. ../queue_libraries.py describes it."""

import json
import os
import sys
import time

URL, STATE, *CALL = sys.argv[1:]
# The benchmark has a timeout of its own.
PATIENT_URL = f"{URL}?socket_timeout=86400"
DAY_SECONDS = 86_400


def run(add, count, calls):
    print(measure(count, calls[CALL[0]]) if CALL else add(), flush=True)
    # In an orderly exit, some libraries return the job that they have reserved.
    os._exit(0)


def measure(count, call):
    before = count()
    began = time.monotonic()
    result = call()
    seconds = time.monotonic() - began
    listed = len(result) if isinstance(result, list | dict) else 0
    return json.dumps({"seconds": seconds, "before": before, "after": count(), "listed": listed})
