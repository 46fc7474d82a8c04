"""Checks and encodes the caller's arguments. A slip is an error before anything is sent, and never another action."""

import math
import re
from collections.abc import Callable, Collection, Mapping
from typing import Any, NamedTuple, TypeAlias

from ._errors import ArgumentError, InvalidRequestError

Data: TypeAlias = bytes | str
"""A key or a value. Text is sent as UTF-8."""

BOUNDS = ("prefix", "min", "above", "max", "below")


def to_bytes(data: Data, name: str = "a key or a value") -> bytes:
    try:
        # bytes(7) would be seven zeros.
        return data.encode() if isinstance(data, str) else bytes(memoryview(data))
    except TypeError:
        raise ArgumentError(f"{name} must be bytes or str, not {type(data).__name__}") from None


def escaped(key: Data) -> str:
    """A key as one segment of a path. A proxy may decode `%2F` and resolve `..`, but it leaves `~2F` alone."""
    name = to_bytes(key, "a key")
    if not name:
        raise InvalidRequestError("the key is empty")
    if not name.strip(b"."):
        return "~2E" * len(name)
    return re.sub(rb"[^\w.:@=,-]", lambda byte: b"~%02X" % ord(byte[0]), name).decode()


def checked(options: Mapping[str, Any], names: Collection[str]) -> dict[str, Any]:
    """The options that are given. `None` stands for the default, unless that would make the call reach further."""
    given = {}
    for name, value in options.items():
        if name not in names:
            raise ArgumentError(f"this call has no option {name!r}; it takes {', '.join(sorted(names))}")
        if name in BOUNDS:
            given[name] = to_bytes(value, name)
        elif value is not None or name == "if_version":
            check(name, value)
            given[name] = value
    return given


def check(name: str, value: object) -> None:
    rule = RULES[name]
    if not rule.allows(value):
        # Text may be a key that has slipped into the wrong place.
        found = repr(value) if isinstance(value, int | float | None) else f"this {type(value).__name__}"
        raise ArgumentError(f"{name} must be {rule.expected}, not {found}")


def check_mapping(name: str, value: object) -> None:
    if not hasattr(value, "items"):
        raise ArgumentError(f"{name} must be a mapping, not {type(value).__name__}")


class Rule(NamedTuple):
    """Most rules look at the text of a value, because that is what a server gets."""

    expected: str
    allows: Callable[[object], bool]


def _whole(least: int, most: int, expected: str) -> Rule:
    def allows(value: object) -> bool:
        return re.fullmatch(r"[-+]?[0-9]+", str(value)) is not None and least <= int(str(value)) <= most

    return Rule(expected, allows)


def _one_of(*words: str) -> Rule:
    return Rule(f"one of {', '.join(words)}", lambda value: str(value).lower() in words)


def _seconds(value: object) -> float:
    try:
        return float(str(value))
    except ValueError:
        return math.nan


COUNT = _whole(1, 2**64 - 1, "a whole number above 0")
VERSION = _whole(0, 2**64 - 1, "the version of a register, or 0 for no value")
FLAG = Rule("True or False", lambda value: value in (True, False))
TOKEN = Rule("a text that DKVS has made", lambda text: isinstance(text, str) and text.isascii() and text.isprintable())

RULES = {
    "n": COUNT,
    "r": COUNT,
    "w": COUNT,
    "limit": COUNT,
    "db": _whole(0, 255, "the number of a namespace"),
    "amount": _whole(-(2**63), 2**63 - 1, "a whole number that fits 64 bits"),
    "if_version": VERSION,
    "version": VERSION,
    "sloppy": FLAG,
    "reverse": FLAG,
    "if_absent": FLAG,
    "all": FLAG,
    "scope": _one_of("local", "each", "global"),
    "durability": _one_of("fsync", "interval", "memory"),
    "ttl": Rule("a number of seconds", lambda value: 0 <= _seconds(value) < math.inf),
    "timeout": Rule("a number of seconds above 0", lambda value: 0 < _seconds(value) < math.inf),
    "wait": Rule("a number of seconds", lambda value: value is False or not math.isnan(_seconds(value))),
    "context": TOKEN,
    "after": TOKEN,
    "cursor": TOKEN,
    "operation": Rule("the id of a change", lambda text: text != "" and TOKEN.allows(text)),
}
