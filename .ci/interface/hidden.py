"""Asks the compiler whether programs can still use the recorded names that the documentation no longer shows.

A deprecated name is often hidden, or has become an alias, whose page lacks the members. Each such name gets a few
probes, one for each thing that it may be. It exists if one of them compiles.
"""

import json
import re
import subprocess
import tempfile
from pathlib import Path

from .rustdoc import Items

# These errors only ask for type parameters, which the record does not have. The name itself was found.
AMBIGUOUS = {"E0282", "E0283", "E0284", "E0790"}

# Where the probes find the recorded traits that are not in the prelude.
TRAITS = "use std::{error::Error, fmt::*, hash::Hash, ops::*, str::FromStr};"


def unusable(crate: str, items: Items, libraries: dict[str, Path]) -> Items:
    """Those of the items that do not compile. `libraries` has the metadata of each crate."""
    lost: Items = set()
    # An error in an early phase of the compiler hides those of later ones, so it runs until it finds none.
    left = [(item, probe) for item in sorted(items) for probe in probes(f"{crate}::{item[0]}", item[1])]
    while left and (failed := failing_lines([probe for _, probe in left], libraries)):
        left = [entry for line, entry in enumerate(left) if line not in failed]
        lost = items - {item for item, _ in left}
    return lost


def probes(path: str, member: str) -> list[str]:
    """Statements that use a member of an item. `any()` has any type."""
    if member.startswith("("):
        return [f"use {path};"]
    # The first form needs no type parameters, but fits only structs.
    values = [f"let value @ {path} {{ .. }} = any();", f"let value: {path} = any();"]
    if member.startswith("+"):
        return [f"{TRAITS} fn has(_: impl {bound(member[1:])}) {{}} {value} has(value);" for value in values]
    variant, _, field = member.partition(".")
    if not variant:
        return [f"{values[0]} let _ = value.{field};"]
    if field:
        return [f"if let {path}::{variant} {{ {field}: _, .. }} = any() {{}}"]
    as_field = f"{values[0]} let _ = value.{member};"
    if member.isdigit():
        return [as_field]
    return [as_field, f"let _ = {path}::{member};", f"if let {path}::{member} {{ .. }} = any() {{}}"]


def bound(trait: str) -> str:
    """A recorded trait as a bound."""
    if re.match("Serialize|Deserialize", trait):
        return f"for<'de> serde::{trait}"
    # The record has no paths for the arguments of a trait, so it is checked only at the type's documented name.
    return "Sized" if "<" in trait else trait


def failing_lines(statements: list[str], libraries: dict[str, Path]) -> set[int]:
    """Compiles each statement in a function of its own, and returns the indices of those with errors."""
    lines = [f"fn probe_{index}() {{ {statement} }}" for index, statement in enumerate(statements)]
    source = "\n".join([*lines, "fn any<T>() -> T { loop {} }"])
    command = ["rustc", "-", "--edition=2024", "--crate-type=lib", "--emit=metadata", "--error-format=json", "-Awarnings"]
    for name, path in libraries.items():
        command += [f"--extern={name}={path}", f"-Ldependency={path.parent}"]
    with tempfile.TemporaryDirectory() as out:
        ran = subprocess.run([*command, "--out-dir", out], input=source, capture_output=True, text=True, check=False)
    errors = [error for error in map(json.loads, ran.stderr.splitlines()) if error["spans"]]
    if ran.returncode != 0 and not errors:
        raise SystemExit(f"rustc cannot check the hidden names: {ran.stderr}")
    failures = [error for error in errors if (error["code"] or {}).get("code") not in AMBIGUOUS]
    return {span["line_start"] - 1 for error in failures for span in error["spans"] if span["is_primary"]}
