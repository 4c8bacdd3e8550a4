"""Drives Highwater with redis-py.

Usage: redis_client.py resp2|resp3 REDIS_PORT SENTINEL_PORT

TOKEN and CA enable authentication and TLS.
"""

import os
import sys
from typing import Any

import redis

HOST = "127.0.0.1"
name, *ports = sys.argv[1:]
token = os.environ.get("TOKEN")
tls: dict[str, Any] = {"ssl": True, "ssl_ca_certs": os.environ["CA"]} if token else {}
options: dict[str, Any] = {"protocol": int(name[-1]), "password": token, **tls}


def through_sentinel(sentinel_ports: list[str]) -> redis.Redis:
    addresses = [(HOST, int(port)) for port in sentinel_ports]
    sentinel = redis.Sentinel(addresses, sentinel_kwargs={"protocol": options["protocol"], **tls})
    return sentinel.master_for("mymaster", **options)


def commands() -> None:
    client = redis.Redis(host=HOST, port=int(ports[0]), **options)
    assert client.ping()
    assert client.get(name) is None
    assert client.incr(name) == 1
    assert client.incrby(name, 10) == 11
    assert client.get(name) == b"11"
    assert client.set(name, 0, nx=True) is None
    assert client.pipeline().incr(name).incr(name, 2).execute() == [12, 14]
    pipeline = client.pipeline(transaction=False)
    for _ in range(1000):
        pipeline.incr(name)
    assert pipeline.execute() == list(range(15, 1015))
    try:
        client.pipeline().incr(name).delete(name).execute()
        raise AssertionError("DEL succeeded")
    except redis.ResponseError as error:
        assert "Highwater supports INCR" in str(error), error
    assert through_sentinel(ports[1:]).incr(name) == 1015
    print("ok")


commands()
