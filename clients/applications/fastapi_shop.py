"""A shop for uvicorn. Its client is made when the module is loaded, and all requests share it."""

import os

import dkvs
from fastapi import FastAPI, Request, Response

app = FastAPI()
client = dkvs.AsyncClient(os.environ["DKVS_URLS"], timeout=4)
orders = client.register("orders")


@app.put("/sessions/{user}")
async def save_session(user: str, request: Request) -> None:
    await client.put(f"session:{user}", await request.body(), ttl=3600)


@app.get("/sessions/{user}")
async def load_session(user: str) -> Response:
    return Response((await client.get(f"session:{user}")).latest)


@app.put("/uploads/{user}")
async def upload(user: str, request: Request) -> None:
    await client.put(f"upload:{user}", await request.body())


@app.get("/uploads/{user}")
async def download(user: str) -> Response:
    return Response((await client.get(f"upload:{user}")).latest)


@app.post("/orders")
async def order() -> dict[str, int]:
    return {"number": await orders.add(1)}


@app.post("/restock")
async def restock() -> dict[str, int]:
    async with client.lock("stock", ttl=4, wait=3) as lock:
        return {"token": lock.token, "first": await orders.add(1), "last": await orders.add(1)}


@app.exception_handler(dkvs.DkvsError)
async def report(_request: Request, error: dkvs.DkvsError) -> Response:
    return Response(f"{type(error).__name__}: {error}", 503)
