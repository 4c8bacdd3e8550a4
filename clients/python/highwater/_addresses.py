"""Parses and classifies node URLs."""

from __future__ import annotations

import ipaddress
import os
import re
from collections.abc import Iterable
from contextlib import suppress
from typing import Literal, NamedTuple
from urllib.parse import urlsplit

from . import _constants
from ._credentials import redact

_EXAMPLE = "http://127.0.0.1:7101"


class Endpoint(NamedTuple):
    """The parts of a node URL."""

    host: str
    port: int
    uses_tls: bool
    prefix: str

    @classmethod
    def of(cls, node: str) -> Endpoint:
        parts = urlsplit(node)
        uses_tls = parts.scheme == "https"
        return cls(parts.hostname or "", parts.port or (443 if uses_tls else 80), uses_tls, parts.path)


class NodeList:
    """The URLs that the application has listed, and the scheme of each address that has none.

    A client with a token or a CA uses plain HTTP only on loopback, or if the application has written http://.
    """

    def __init__(self, nodes: Iterable[str] | None, *, has_credentials: bool) -> None:
        """A string may hold several URLs, separated by commas."""
        if nodes is None:
            nodes = os.environ.get("HIGHWATER_URL", _EXAMPLE)
        if isinstance(nodes, str):
            nodes = nodes.split(",")
        texts = [node.strip() for node in nodes if node.strip()]
        # The error shows no URL, because a comma in a password spreads it over several.
        if any("@" in text and not _has_path_prefix(text) for text in texts):
            raise ValueError("a URL with a user name or password is not a valid node URL: use a token instead")
        self._defaults_to_tls = has_credentials and not all(text.lower().startswith("http://") for text in texts)
        self.urls = [parse_node(text) if "://" in text else self._complete(text) for text in texts]
        if not 1 <= len(self.urls) <= _constants.NODES_MAX:
            raise ValueError(f"got {len(self.urls)} node URLs: pass 1 to {_constants.NODES_MAX}, such as {_EXAMPLE}")

    def member_url(self, address: str) -> str:
        """Returns the URL of a member's advertised address."""
        if "://" in address:
            raise ValueError(f"{address!r} is not a valid member address")
        return parse_node(f"https://{address}") if Endpoint.of(self.urls[0]).uses_tls else self._complete(address)

    def _complete(self, address: str) -> str:
        plain = parse_node(address)
        return parse_node(f"https://{address}") if self._defaults_to_tls and scope(plain) != "loopback" else plain


def _has_path_prefix(text: str) -> bool:
    """Returns whether the text is a valid URL with a path, which is the only part that may contain an @."""
    try:
        return bool(Endpoint.of(parse_node(text)).prefix)
    except ValueError:
        return False


def parse_node(text: str) -> str:
    """Normalizes a URL. The scheme defaults to http, and the URL of a proxy may have a path prefix."""
    parts = urlsplit(text if "://" in text else f"http://{text}")
    prefix = parts.path.rstrip("/")
    # Other paths are mistakes: a file name or a mistyped scheme, two URLs, or an API path.
    is_prefix = "://" in text and re.fullmatch(r"(?!/v1(/|$))(/[!-.0-~]+)+", prefix)
    has_extras = (prefix and not is_prefix) or parts.query or parts.fragment or "@" in parts.netloc
    if parts.scheme not in ("http", "https") or not parts.hostname or parts.port == 0 or has_extras:
        rule = f"use http://host:port or https://host:port, such as {_EXAMPLE}"
        raise ValueError(f"{redact(text)!r} is not a valid node URL: {rule}")
    return f"{parts.scheme}://{parts.netloc}{prefix}"


def scope(node: str) -> Literal["unspecified", "loopback", "network"]:
    """Classifies the host of a URL. An unspecified address is 0.0.0.0 or [::]."""
    host = Endpoint.of(node).host
    with suppress(ValueError):
        address = ipaddress.ip_address(host)
        return "unspecified" if address.is_unspecified else "loopback" if address.is_loopback else "network"
    return "loopback" if host == "localhost" else "network"
