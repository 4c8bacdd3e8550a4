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


def parse_nodes(nodes: Iterable[str] | None) -> list[str]:
    """Returns the normalized URLs. A string may hold several, separated by commas."""
    if nodes is None:
        nodes = os.environ.get("HIGHWATER_URL", _EXAMPLE)
    if isinstance(nodes, str):
        nodes = nodes.split(",")
    urls = [parse_node(node.strip()) for node in nodes if node.strip()]
    if not 1 <= len(urls) <= _constants.NODES_MAX:
        raise ValueError(f"got {len(urls)} node URLs: pass 1 to {_constants.NODES_MAX}, such as {_EXAMPLE}")
    return urls


def parse_node(text: str) -> str:
    """Normalizes a URL. The scheme defaults to http, and the URL of a proxy may have a path prefix."""
    parts = urlsplit(text if "://" in text else f"http://{text}")
    prefix = parts.path.rstrip("/")
    # Other paths are mistakes: a file name or a mistyped scheme, two URLs, or an API path.
    is_prefix = "://" in text and re.fullmatch(r"(?!/v1(/|$))(/[!-.0-~]+)+", prefix)
    has_extras = (prefix and not is_prefix) or parts.query or parts.fragment or "@" in parts.netloc
    if parts.scheme not in ("http", "https") or not parts.hostname or parts.port == 0 or has_extras:
        rule = f"use http://host:port or https://host:port, such as {_EXAMPLE}"
        raise ValueError(f"{text!r} is not a valid node URL: {rule}")
    return f"{parts.scheme}://{parts.netloc}{prefix}"


def scope(node: str) -> Literal["unspecified", "loopback", "network"]:
    """Classifies the host of a URL. An unspecified address is 0.0.0.0 or [::]."""
    host = Endpoint.of(node).host
    with suppress(ValueError):
        address = ipaddress.ip_address(host)
        return "unspecified" if address.is_unspecified else "loopback" if address.is_loopback else "network"
    return "loopback" if host == "localhost" else "network"
