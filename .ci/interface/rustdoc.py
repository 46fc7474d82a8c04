"""Reads the public items of a crate from its documentation."""

import re
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import unquote

MEMBERS = ("method", "tymethod", "variant", "structfield", "associatedconstant", "associatedtype")
# The other auto traits come and go with the compiler.
AUTO_TRAITS = ("Send", "Sync")

Items = set[tuple[str, str]]


def pages(docs: Path) -> Iterator[tuple[str, str, str]]:
    """The path, kind and page of each item of a crate."""
    for link in re.findall(r'<li><a href="((?:\w+/)*[a-z]+\.\w+\.html)"', (docs / "all.html").read_text()):
        *modules, file = link.split("/")
        kind, name, _ = file.split(".")
        yield "::".join([*modules, name]), kind, (docs / link).read_text()


def members(page: str) -> set[str]:
    """The methods, fields, variants and traits on one page of rustdoc, without those that all types have."""
    found, section = set(), "own"
    # `impl !Send` has the same anchor as `impl Send`.
    page = re.sub(r' id="impl-[^"]+"(?=(?:(?!</h3>).)*!<a class="trait")', "", page)
    for anchor in map(unquote, re.findall(r' id="([^"]+)"', page)):
        kind, _, name = anchor.partition(".")
        if anchor.endswith("-implementations") or anchor.startswith("deref-methods") or anchor == "implementors":
            section = anchor
        elif section == "own" and kind in MEMBERS and not name.endswith(".fields"):
            found.add(re.sub(r"-\d+$", "", name).replace(".field.", "."))
            # A method of the same name is no substitute for a field.
            if kind == "structfield":
                found.add("." + name)
        elif trait := re.match(r"impl-(.+)-for-", anchor):
            is_named = section == "trait-implementations" and not trait[1].startswith("Structural")
            if is_named or section == "synthetic-implementations" and trait[1] in AUTO_TRAITS:
                found.add("+" + trait[1].replace(" ", ""))
    return found


def foreign(page: str) -> set[str]:
    """The types in a page's signatures that programs cannot name without another crate of this workspace."""
    own = re.split('id="blanket-implementations"|id="implementors"', page)[0]
    signatures = re.findall(r'<(?:pre class="rust item-decl"|h4 class="code-header").*?</(?:pre|h4)>', own, re.DOTALL)
    return set(re.findall(r'title="\w+ (dkvs_[\w:]+)"', "".join(signatures)))


def documented(docs: Path) -> tuple[Items, set[str]]:
    """All public items as pairs of a path and a member, and the types that lack a re-export."""
    items: Items = set()
    unnamed: set[str] = set()
    for path, kind, page in pages(docs):
        unnamed |= foreign(page)
        # Another crate decides the members of `Bytes`.
        own = set() if path == "Bytes" else members(page)
        items |= {(path, member) for member in own | {f"({kind})"}}
    for index in docs.rglob("index.html"):
        modules = list(index.parent.relative_to(docs).parts)
        names = re.findall(r' id="reexport\.(\w+)"', index.read_text())
        items |= {("::".join([*modules, name]), "(use)") for name in names}
    return items, unnamed
