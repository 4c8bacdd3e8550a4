"""Leases ids over plain HTTP, with only the standard library of Python 3.9 or later.

    python3 lease.py SEQUENCE COUNT

It follows "Retry a lease" in docs/reference/http-api.md. Give each thread its own Worker.
"""

from __future__ import annotations

import json
import os
import random
import ssl
import sys
import time
import uuid
from contextlib import closing
from email.utils import mktime_tz, parsedate_tz
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from pathlib import Path
from typing import Any
from urllib.parse import quote, urlsplit

# In seconds. The socket waits longer than the node, so that the node's own error arrives.
NODE_TIMEOUT = 2
SOCKET_TIMEOUT = 3
LEASE_TIMEOUT = 30.0
PAUSE_MIN = 0.1


class LeaseError(Exception):
    """The lease failed. At worst it has left a gap."""


class NodeError(Exception):
    """One attempt failed. The node may be tried again after `pause` seconds."""

    def __init__(self, cause: str, pause: float = PAUSE_MIN) -> None:
        super().__init__(cause)
        self.pause = pause


class Rejection(Exception):
    """This node would reject a retry too. Another node may not, as after `other_cluster`."""


class Worker:
    """Leases ranges of one sequence from the cluster that the environment names."""

    def __init__(self, sequence: str) -> None:
        self.sequence = sequence
        self.urls = [url.strip().rstrip("/") for url in os.environ.get("HIGHWATER_URL", "").split(",")]
        if not all(url.startswith(("http://", "https://")) for url in self.urls):
            raise LeaseError("set HIGHWATER_URL to the nodes' URLs, each with http:// or https://, separated by commas")
        # The errors of a lease quote the URLs.
        if any("@" in urlsplit(url).netloc for url in self.urls):
            raise LeaseError("HIGHWATER_URL must have no user or password: set HIGHWATER_TOKEN_FILE instead")
        self.cluster = os.environ.get("HIGHWATER_CLUSTER_ID", "").lstrip("\ufeff").strip().lower()
        if not self.cluster:
            raise LeaseError("set HIGHWATER_CLUSTER_ID to the id that `highwater cluster status` prints")
        try:
            self.tls = ssl.create_default_context(cafile=os.environ.get("HIGHWATER_CA_CERT") or None)
        except OSError as error:
            raise LeaseError(f"cannot read HIGHWATER_CA_CERT: {error.strerror}") from None
        self.highest = -1
        self.is_fenced = False

    def lease(self, count: int, timeout: float = LEASE_TIMEOUT) -> range:
        """Returns `count` new ids. Starts no attempt after `timeout` seconds."""
        if not self.is_fenced:
            grant = self.retry(count, timeout)
            # Ids above 2^53 - 1 are strings.
            ids = range(int(grant["first"]), int(grant["last"]) + 1, int(grant["increment"]))
            if ids[0] > self.highest:
                self.highest = ids[-1]
                return ids
            self.is_fenced = True
        raise LeaseError('the cluster has repeated ids: follow "Fenced refills" in docs/guide/clients.md')

    def retry(self, count: int, timeout: float) -> Any:
        """Sends one lease to the nodes in turn, and returns its grant."""
        headers = {"Idempotency-Key": str(uuid.uuid4()), "Highwater-Cluster": self.cluster}
        # Reading the file for each lease picks up a rotated token.
        if token_file := os.environ.get("HIGHWATER_TOKEN_FILE"):
            headers["Authorization"] = f"Bearer {read_token(token_file)}"
        deadline = time.monotonic() + timeout
        next_attempts = dict.fromkeys(self.urls, 0.0)
        errors = {}
        while next_attempts:
            url = min(next_attempts, key=next_attempts.__getitem__)
            now = time.monotonic()
            start = max(now, next_attempts[url])
            if start > deadline:
                break
            time.sleep(start - now)
            try:
                grant = self.attempt(url, count, headers)
            except NodeError as error:
                errors[url] = str(error)
                # The jitter keeps workers that failed together from retrying together.
                next_attempts[url] = time.monotonic() + error.pause * random.uniform(1, 1.25)
            except Rejection as error:
                errors[url] = str(error)
                del next_attempts[url]
            else:
                # The next lease starts at this node.
                self.urls.remove(url)
                self.urls.insert(0, url)
                return grant
        raise LeaseError("\n".join(f"{url}: {error}" for url, error in errors.items()))

    def attempt(self, url: str, count: int, headers: dict[str, str]) -> Any:
        """Sends one request. Unlike urllib, http.client ignores proxy variables and redirects, which could leak the token."""
        parts = urlsplit(url)
        path = f"{parts.path}/v1/sequences/{quote(self.sequence, safe=':')}/leases?count={count}&timeout={NODE_TIMEOUT}s"
        if parts.scheme == "https":
            connection: HTTPConnection = HTTPSConnection(parts.netloc, timeout=SOCKET_TIMEOUT, context=self.tls)
        else:
            connection = HTTPConnection(parts.netloc, timeout=SOCKET_TIMEOUT)
        try:
            with closing(connection):
                connection.request("POST", path, headers=headers)
                response = connection.getresponse()
                body = parse_object(response.read())
        except (OSError, HTTPException) as error:
            raise NodeError(str(error)) from error

        if response.status == 201 and "cluster" in body:
            # An agent ignores the header, and a proxy may drop it.
            if body["cluster"] != self.cluster:
                raise Rejection("the grant is from another cluster")
            return body
        if "retryable" not in body:
            raise NodeError(f"status {response.status}, and the response is not from a node")
        cause = f"{body.get('code')}: {body.get('detail')}"
        if not body["retryable"]:
            raise Rejection(cause)
        raise NodeError(cause, parse_pause(response.getheader("Retry-After", "")))


def read_token(path: str) -> str:
    """Reads a token file. The errors omit its content and its path, which may be the token itself by mistake."""
    try:
        token = Path(path).read_text(encoding="utf-8-sig", errors="replace").strip()
    except OSError as error:
        raise LeaseError(f"cannot read HIGHWATER_TOKEN_FILE: {error.strerror}") from None
    # http.client would quote an invalid header in its error.
    if not (token.isascii() and token.isprintable()):
        raise LeaseError("HIGHWATER_TOKEN_FILE has a second line or an invalid character: save only the token, as UTF-8")
    return token


def parse_pause(retry_after: str) -> float:
    """Returns the seconds to wait. A node sends a number, but a proxy may send a date."""
    try:
        date = parsedate_tz(retry_after)
        return max(PAUSE_MIN, mktime_tz(date) - time.time() if date else float(retry_after))
    except ValueError:
        return PAUSE_MIN


def parse_object(body: bytes) -> dict[str, Any]:
    """Returns a JSON object, or an empty one for any other body, such as a proxy's error page."""
    try:
        value = json.loads(body)
    except ValueError:
        return {}
    return value if isinstance(value, dict) else {}


if __name__ == "__main__":
    if len(sys.argv) != 3 or not sys.argv[2].isdecimal():
        sys.exit("usage: python3 lease.py SEQUENCE COUNT")
    try:
        for new_id in Worker(sys.argv[1]).lease(int(sys.argv[2])):
            print(new_id)
    except LeaseError as failure:
        sys.exit(str(failure))
