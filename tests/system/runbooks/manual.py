"""Reads commands from the pages of the manual, and puts a cluster's addresses into them."""

from __future__ import annotations

import re
import textwrap
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

BLOCK = re.compile(r"^ *```(sh|console)\n(.*?)^ *```$", re.MULTILINE | re.DOTALL)
# An address of the standard deployment, a list of them in braces, or an address of a local node.
EXAMPLE_ADDRESS = re.compile(r"10\.0\.0\.(?:\d+|\{[\d,]+\})|(?:http://)?127\.0\.0\.1:\d+")


@dataclass(frozen=True)
class Passage:
    """A section of a page, or a numbered step of a section."""

    text: str

    def step(self, number: int) -> Passage:
        return Passage(find(rf"^{number}\. .*?(?=^\S|\Z)", self.text))

    def commands(self) -> list[str]:
        """Returns each `sh` block as one command, and each line of a `console` block that has a prompt."""
        commands = []
        for language, indented in BLOCK.findall(self.text):
            block = textwrap.dedent(indented).strip()
            commands += [block] if language == "sh" else re.findall(r"^\$ (.*)", block, re.MULTILINE)
        return commands

    def inline_command(self, start: str) -> str:
        """Returns the command in a sentence that begins with `start`."""
        return find(rf"(?<=`){re.escape(start)}[^`]*", self.text)


class Manual:
    def __init__(self, tree: Path) -> None:
        self.tree = tree

    def section(self, page: str, heading: str) -> Passage:
        """Returns the text between a heading and the next heading of any level."""
        text = (self.tree / "docs/operate" / page).read_text()
        return Passage(find(rf"^##+ {re.escape(heading)}\n.*?(?=^##+ |\Z)", text))


def find(pattern: str, text: str) -> str:
    match = re.search(pattern, text, re.MULTILINE | re.DOTALL)
    if match is None:
        raise LookupError(f"nothing matches {pattern} below {text.splitlines()[0]!r}")
    return match[0]


def substitute(command: str, addresses: Mapping[str, str]) -> str:
    """Replaces every example address. An address that is not in `addresses` raises a KeyError."""
    return EXAMPLE_ADDRESS.sub(lambda match: addresses[match[0]], command)
