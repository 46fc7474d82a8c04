"""Finds the closed enums, structs and variants: those that a program may match or build by naming all their parts.

One more part breaks such a program. A type is open if it is `#[non_exhaustive]`, or has a private or hidden part.
"""

import html
import re
from pathlib import Path

from .rustdoc import Items, pages

OPEN = re.compile(r"#\[non_exhaustive\]|/\* private fields \*/|// some variants omitted")


def closed_types(docs: Path) -> Items:
    """Pairs of a closed type or variant, and its form or one of its parts."""
    found: Items = set()
    for path, kind, page in pages(docs):
        if kind not in ("enum", "struct"):
            continue
        text = declaration(page)
        if kind == "struct":
            found |= fields(path, text, re.findall(r' id="structfield\.(\w+)"', page))
            continue
        head, _, body = text.partition("{")
        is_closed = not OPEN.search(head) and "// some variants omitted" not in body
        if is_closed:
            found.add((path, "(enum)"))
        for variant in split(body.removesuffix("}").replace("// some variants omitted", "")):
            name = re.findall(r"[A-Z]\w*", variant)[0]
            if is_closed:
                found.add((path, name))
            # The variants of an open enum are closed too.
            found |= fields(f"{path}::{name}", variant, field_names(variant))
    return found


def declaration(page: str) -> str:
    """The item's declaration as plain text."""
    markup = re.findall(r'<pre class="rust item-decl">(.*?)</pre>', page, re.DOTALL)[0]
    return html.unescape(re.sub(r"<summary.*?</summary>|<[^>]*>", "", markup)).strip()


def fields(path: str, text: str, names: list[str]) -> Items:
    """The record of a struct or variant with this declaration. It is empty for an open one."""
    has_private_position = re.search(r"[( ]_[,)]", text)
    if OPEN.search(text) or has_private_position:
        return set()
    # Patterns differ between the three forms, even if there is no field.
    form = "(named)" if "{" in text else "(tuple)" if "(" in text else "(unit)"
    return {(path, name) for name in [form, *names]}


def field_names(variant: str) -> list[str]:
    """Those of a tuple are its positions."""
    if "{" in variant:
        return re.findall(r"(\w+): ", variant)
    types = split(variant.partition("(")[2].removesuffix(")"))
    return [str(position) for position in range(len(types))]


def split(text: str) -> list[str]:
    """Splits a list at the commas outside brackets."""
    parts = [""]
    depth = 0
    for character in text.replace("->", ""):
        depth += (character in "([{<") - (character in ")]}>")
        if character == "," and depth == 0:
            parts.append("")
        else:
            parts[-1] += character
    return [part.strip() for part in parts if part.strip()]
