"""The client of DKVS, a leaderless, replicated, durable key-value store.

    client = dkvs.Client("http://127.0.0.1:8080")
    client.put("color", "green")
    client.get("color").value

Every operation is written once, as a generator that yields HTTP requests and does no I/O (`_keys`, `_items`,
`_merging`, `_registers`, `_locks`, and `_failover` below them). `Client` runs these generators on
`_blocking_transport`, and `AsyncClient` on `_asyncio_transport`.
"""

from ._asyncio import AsyncClient, AsyncItems, AsyncMergingKey, AsyncRegister
from ._blocking import Client, Items, MergingKey, Register
from ._errors import (
    AccessDeniedError,
    ConflictError,
    DkvsError,
    InvalidRequestError,
    LockLostError,
    SiblingsError,
    UnavailableError,
    UnknownOutcomeError,
)
from ._items import Item, Page
from ._keys import Got
from ._locks import Lock
from ._registers import Versioned, new_operation

__all__ = [
    "AccessDeniedError",
    "AsyncClient",
    "AsyncItems",
    "AsyncMergingKey",
    "AsyncRegister",
    "Client",
    "ConflictError",
    "DkvsError",
    "Got",
    "InvalidRequestError",
    "Item",
    "Items",
    "Lock",
    "LockLostError",
    "MergingKey",
    "Page",
    "Register",
    "SiblingsError",
    "UnavailableError",
    "UnknownOutcomeError",
    "Versioned",
    "new_operation",
]
