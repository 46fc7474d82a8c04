"""A shop for `gunicorn --preload`. Its workers are forked from a process that has already used the client."""

import os

import dkvs
from flask import Flask, request

app = Flask(__name__)
client = dkvs.Client(os.environ["DKVS_URLS"], timeout=4)
orders = client.register("orders")
app.config["BANNER"] = client.get("banner").value


@app.put("/sessions/<user>")
def save_session(user: str) -> bytes:
    client.put(f"session:{user}", request.get_data(), ttl=3600)
    return b""


@app.get("/sessions/<user>")
def load_session(user: str) -> bytes:
    return client.get(f"session:{user}").latest or b""


@app.put("/uploads/<user>")
def upload(user: str) -> bytes:
    client.put(f"upload:{user}", request.get_data())
    return b""


@app.get("/uploads/<user>")
def download(user: str) -> bytes:
    return client.get(f"upload:{user}").latest or b""


@app.post("/orders")
def order() -> dict[str, int]:
    return {"number": orders.add(1)}


@app.post("/restock")
def restock() -> dict[str, int]:
    with client.lock("stock", ttl=4, wait=3) as lock:
        return {"token": lock.token, "first": orders.add(1), "last": orders.add(1)}


@app.errorhandler(dkvs.DkvsError)
def report(error: dkvs.DkvsError) -> tuple[str, int]:
    return f"{type(error).__name__}: {error}", 503
