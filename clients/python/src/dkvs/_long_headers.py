"""Lets `http.client` read a long context. Its limit of 64 KiB for a header can only be raised for the whole program."""

import io
from http.client import HTTPResponse
from typing import Any

from ._http import HEADER_LEN_MAX

NAMES = (b"dkvs-context", b"etag")
"""The headers that have a context."""


class LongHeaderResponse(HTTPResponse):
    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self.fp = self._reader = LongHeaderReader(self.fp.detach())

    def getheaders(self) -> list[tuple[str, str]]:
        return [*super().getheaders(), *self._reader.long_headers.items()]


class LongHeaderReader(io.BufferedReader):
    """Sets aside the headers that its caller would refuse as too long."""

    def __init__(self, raw: Any) -> None:
        super().__init__(raw)
        self.long_headers: dict[str, str] = {}

    def readline(self, size: int | None = -1, /) -> bytes:
        while len(line := super().readline(size)) == size:
            name, _, value = line.partition(b":")
            if not line.endswith(b"\n"):
                value += super().readline(HEADER_LEN_MAX - len(line))
            if name.lower() not in NAMES or not value.endswith(b"\n"):
                break
            self.long_headers[name.decode()] = value.strip().decode("latin-1")
        return line
