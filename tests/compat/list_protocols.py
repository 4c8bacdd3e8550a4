"""Lists the reply to each command of the Redis, Sentinel, MySQL, PostgreSQL, Leaf and TinyId listeners.

The commands of a protocol run in order on one connection. Append new ones, so that the earlier replies keep their
ids. An error is listed by its codes, because its text may change. Unsupported commands are not listed.
"""

from __future__ import annotations

import contextlib
import datetime
import json
import re
import socket
import struct
from collections.abc import Iterator
from typing import Any, BinaryIO, TypeVar

from harness import TIMEOUT_SECONDS, Highwater, items, wait_until

LISTENERS = ("redis", "sentinel", "mysql", "postgres", "leaf", "tinyid")
SEQUENCES: dict[str, dict[str, Any]] = {
    "full": {"max_value": 1},
    "flakes": {"time": "snowflake"},
    "twin": {},
    "public.twin": {"start": 50},
    "north": {},
    **{f"cached_{name}": {"cache": 100} for name in ("redis", "mysql", "postgres")},
}

# Only the type of the reply is listed for a command that starts with ~. A tab stands for a space within an argument.
# An SQL statement that ends with ` <- VALUE` is prepared, and then executed with that parameter.
REDIS = """
PING; PING a; ECHO a; AUTH a; AUTH a b; ~HELLO 2; HELLO 4; SELECT 1; ~INFO; ~ROLE; ~CLIENT ID; CLIENT SETNAME a
CLIENT GETNAME; CLIENT SETINFO LIB-NAME a; CLIENT MAINT_NOTIFICATIONS ON; COMMAND; COMMAND DOCS; CONFIG GET save
INCR r; GET r; SET r 10; SETNX r 5; SETNX r2 5; SET r3 7 NX; SET r3 7 NX; INCR r; INCRBY r 100; INCRBY r 0; SET r 1
GET r; MGET r r2 missing; EXISTS r missing; TYPE r; TTL r; PTTL r; TTL missing
MULTI; INCR r; INCRBY r2 2; EXEC; MULTI; INCR r; DISCARD; MULTI; INCR r; INCR missing; EXEC
INCR day:1; EXPIRE day:1 9; PEXPIRE day:1 9; EXPIREAT day:1 9999999999; PEXPIREAT day:1 9999999999999; EXPIRE r 9
SETEX day:4 9 5; PSETEX day:4 9 6; SET day:4 7 EX 9; SET day:4 8 PX 9; SET day:4 9 EXAT 9999999999
SET day:4 10 PXAT 9999999999999; SET day:4 5 NX EX 9; INCR day:4; SETEX r2 9 50; EXPIRE day:4 0; INCR :{day:5}; INCR {day}:5
MULTI; SETNX day:6 5; SET day:7 5 NX; INCR day:6; EXPIRE day:6 9; EXEC; INCR full; INCR full
EVAL return\tredis.call('incr',KEYS[1]) 1 day:8; SCRIPT LOAD return\tredis.call('incr',KEYS[1])
SCRIPT EXISTS e45b2f59d7292f66888cceb13202be7bb44a6eb3; EVALSHA e45b2f59d7292f66888cceb13202be7bb44a6eb3 1 day:8; EVALSHA 0 1 day:8
EVAL local\tn=redis.call('incr',KEYS[1])redis.call('expire',KEYS[1],9)return\tn 1 day:8
EVAL local\te=redis.call('exists',KEYS[1])if\te==1\tthen\treturn\tredis.call('incrby',KEYS[1],ARGV[1])else\treturn\tfalse\tend 1 day:8 2
EVAL return\tredis.call('exists',KEYS[1])<1\tand\tredis.call('setex',KEYS[1],ARGV[2],ARGV[1]) 1 day:9 5 9
INCR twin; INCR public.twin
INCR cached_redis; SET cached_redis 50; SET cached_redis 1
INCRBY cached_redis 2; GET cached_redis; MGET cached_redis; INCRBY cached_redis 0
~HELLO 3; GET missing; INCR r; QUIT
"""
SENTINEL = """
PING; SENTINEL GET-MASTER-ADDR-BY-NAME any; ~SENTINEL MASTERS; ~SENTINEL MASTER any; SENTINEL SENTINELS any
SENTINEL REPLICAS any; SENTINEL SLAVES any; SUBSCRIBE +switch-master
"""
MYSQL = """
CREATE TABLE t (id bigint unsigned NOT NULL auto_increment, stub char(1), PRIMARY KEY (id)) AUTO_INCREMENT=10
CREATE TABLE IF NOT EXISTS t (id bigint auto_increment); CREATE TABLE t (id bigint auto_increment)
REPLACE INTO t (stub) VALUES ('a'); INSERT INTO t VALUES (NULL), (NULL); UPDATE t SET id = LAST_INSERT_ID(id + 5)
SELECT LAST_INSERT_ID(); SELECT @@identity; CREATE SEQUENCE ms START 5 INCREMENT 1 MAXVALUE 1000 CACHE 0
UPDATE ms SET id = LAST_INSERT_ID(id + 2); SELECT NEXTVAL(ms); SELECT NEXT VALUE FOR ms
SELECT LASTVAL(ms); SELECT PREVIOUS VALUE FOR ms; SELECT SETVAL(ms, 50); SELECT SETVAL(ms, 60, false); SELECT SETVAL(ms, 9)
SELECT NEXT 3 VALUES FROM ms; SELECT NEXT VALUE FROM ms; ALTER SEQUENCE ms MAXVALUE 63; SELECT NEXTVAL(ms)
DROP SEQUENCE ms; SELECT NEXTVAL(ms); REPLACE INTO missing (stub) VALUES ('a'); SELECT NEXTVAL(`a b`)
SELECT 1; ~SELECT VERSION(); ~SELECT DATABASE(); SELECT @@autocommit; USE ids; BEGIN; SAVEPOINT a; ROLLBACK; COMMIT
SET autocommit = 1; SET NAMES utf8mb4; SET sql_mode = ''; SET time_zone = '+00:00'; SET wait_timeout = 10
SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED
UPDATE day SET n = LAST_INSERT_ID(n + 2) WHERE shop = 'Acme'; UPDATE day SET n = LAST_INSERT_ID(n + 1) WHERE shop_id = 70
INSERT INTO day (shop, n) VALUES ('acme', 1) ON DUPLICATE KEY UPDATE n = LAST_INSERT_ID(n + 1); SELECT NEXTVAL(`day:acme`)
UPDATE t SET id = LAST_INSERT_ID(id + 1) WHERE stub = 'a' LIMIT 1; DO SETVAL(t, 90); SELECT NEXTVAL(`public.t`)
SELECT SETVAL(`day:10`, 5); CREATE SEQUENCE IF NOT EXISTS `day:11` START 5; DROP TABLE IF EXISTS missing
~SELECT USER(); ~SELECT CURRENT_USER; ~SELECT NOW(); SELECT TIMEDIFF(NOW(), UTC_TIMESTAMP()); SHOW WARNINGS; SHOW COLLATION
UPDATE day SET n = LAST_INSERT_ID(n + 1) WHERE shop = '007'; SELECT NEXTVAL(twin)
CREATE SEQUENCE `day:0042` START 30; UPDATE day SET n = LAST_INSERT_ID(n + 1) WHERE shop = '0042'
UPDATE day SET n = LAST_INSERT_ID(n + 1) WHERE created = ? <- 2026-03-09; SELECT NEXTVAL(`day:2026-03-09`)
UPDATE exact SET n = LAST_INSERT_ID(n + 1) WHERE shop = 'north'; UPDATE inexact SET n = LAST_INSERT_ID(n + 1) WHERE shop = 'north'
CREATE SEQUENCE `inexact:north`; UPDATE inexact SET n = LAST_INSERT_ID(n + 1) WHERE shop = 'north'
CREATE SEQUENCE `exact:north` START 70; UPDATE exact SET n = LAST_INSERT_ID(n + 1) WHERE shop = 'north'
SELECT NEXTVAL(cached_mysql); SELECT SETVAL(cached_mysql, 50); SELECT SETVAL(cached_mysql, 1)
SET SQL_SAFE_UPDATES=1,SQL_SELECT_LIMIT=1000,MAX_JOIN_SIZE=1000000
UPDATE day SET n = LAST_INSERT_ID(n + 1) WHERE shop = 42; UPDATE day SET n = LAST_INSERT_ID(n + 1) WHERE created = '20260309'
UPDATE day SET n = LAST_INSERT_ID(n + 1) WHERE version = '1.1'; UPDATE day SET n = LAST_INSERT_ID(n + 1) WHERE version = '1.10'
CREATE SEQUENCE `day:2.50`; UPDATE day SET n = LAST_INSERT_ID(n + 1) WHERE price = '2.5'
"""
POSTGRES = """
SELECT lastval(); CREATE SEQUENCE ps AS bigint START 5 INCREMENT 2 MINVALUE 1 MAXVALUE 1000 CACHE 1; CREATE SEQUENCE ps
CREATE SEQUENCE IF NOT EXISTS ps; SELECT nextval('ps'); SELECT nextval('public.PS'::regclass) AS id, nextval('ps')
SELECT nextval('ps') FROM generate_series(1, 3); SELECT currval('ps'); SELECT lastval(); SELECT setval('ps', 51)
SELECT setval('ps', 61, false); SELECT nextval('ps'); SELECT setval('ps', 9); ALTER SEQUENCE ps MAXVALUE 61
SELECT nextval('ps'); ALTER SEQUENCE IF EXISTS missing CACHE 5; DROP SEQUENCE ps; DROP SEQUENCE IF EXISTS ps
SELECT nextval('ps'); SELECT nextval('"a b"'); SELECT 1; ~SELECT version(); SHOW standard_conforming_strings
SET application_name = 'a'; RESET ALL; DISCARD ALL; DEALLOCATE ALL; BEGIN; SAVEPOINT a; COMMIT
BEGIN; SELECT nextval('missing'); SELECT 1; ROLLBACK
CREATE SEQUENCE pt; SELECT nextval('pt')::text AS id LIMIT 1; SELECT CAST(nextval('pt') AS integer); SELECT * FROM nextval('pt')
SELECT last_value, is_called FROM pt; ~SELECT * FROM information_schema.sequences; SELECT pg_catalog.setval('public.pt', 9, true)
SELECT setval('"day:12"', 5); SELECT current_schema(); SELECT current_database(); SELECT current_user; ~SELECT now()
ALTER TABLE pt OWNER TO app; SET SESSION AUTHORIZATION DEFAULT
SELECT nextval('pt') LIMIT $1 <- 1; SELECT nextval('twin')
SELECT nextval('cached_postgres'); SELECT setval('cached_postgres', 50); SELECT setval('cached_postgres', 1)
CREATE SEQUENCE pr START 3 INCREMENT 10; SELECT * FROM highwater_refill('pr', 1, 100, false)
SELECT * FROM highwater_refill('"pr"', 5, 5, true); SELECT * FROM highwater_refill('pr', 1, $1, false) <- 7
CREATE SEQUENCE narrow AS smallint; SELECT * FROM highwater_refill('narrow', 1, 100, false)
SELECT * FROM highwater_refill('narrow', 4, 100, false); SELECT * FROM highwater_refill('missing', 1, 1, false)
~SHOW highwater_cluster_id
"""
LEAF = "/api/segment/get/day:2; /api/segment/get/missing"
TINYID = "; ".join(
    f"/tinyid/id/{route}?bizType={name}&token=a&batchSize=2"
    for name in ("day:3", "missing")
    for route in ("nextId", "nextIdSimple", "nextSegmentId", "nextSegmentIdSimple")
)


def error(code: object, message: bytes) -> str:
    """Describes an error by the protocol's code, and by the error code and outcome at the end of its message."""
    return " ".join([f"error {code}", *re.findall(r"\(\w+, (?:not applied|outcome unknown)\)", message.decode())])


class Redis:
    def __init__(self, stream: BinaryIO) -> None:
        self.stream = stream

    def reply(self) -> Any:
        line = self.stream.readline().rstrip()
        kind, text = line[:1], line[1:]
        if kind == b"_" or (kind in b"$*" and text == b"-1"):
            return None
        if kind in b"$=":
            return self.stream.read(int(text) + 2)[:-2].decode()
        if kind in b"*>":
            return [self.reply() for _ in range(int(text))]
        if kind == b"%":
            return {self.reply(): self.reply() for _ in range(int(text))}
        if kind == b"-":
            return error(text.split()[0].decode(), text)
        return int(text) if kind == b":" else f"+{text.decode()}"

    def call(self, command: str) -> Any:
        words = command.split(" ")
        self.stream.write("".join([f"*{len(words)}\r\n", *(f"${len(word)}\r\n{word}\r\n" for word in words)]).encode())
        self.stream.flush()
        return self.reply()


class Mysql:
    def __init__(self, stream: BinaryIO) -> None:
        self.stream = stream
        self.receive()
        protocol_41, secure_connection, plugin_auth = 0x200, 0x8000, 0x80000
        login = struct.pack("<IIB23x", protocol_41 | secure_connection | plugin_auth, 1 << 24, 45)
        self.send(1, login + b"app\0\0caching_sha2_password\0")
        assert self.receive()[0] == 0

    def send(self, number: int, payload: bytes) -> None:
        self.stream.write(len(payload).to_bytes(3, "little") + bytes([number]) + payload)
        self.stream.flush()

    def receive(self) -> bytes:
        return self.stream.read(int.from_bytes(self.stream.read(4)[:3], "little"))

    def until_eof(self) -> list[bytes]:
        packets = []
        while (packet := self.receive())[0] != 0xFE:
            packets.append(packet)
        return packets

    def send_prepared(self, statement: str, date: datetime.date) -> None:
        """Prepares a statement that has one parameter and returns no rows, and executes it."""
        self.send(0, b"\x16" + statement.encode())
        prepared = self.receive()
        assert prepared[0] == 0, prepared
        self.until_eof()
        # No cursor, 1 iteration, no NULL, and the type DATE.
        header = prepared[1:5] + struct.pack("<BIBBH", 0, 1, 0, 1, 0x0A)
        self.send(0, b"\x17" + header + struct.pack("<BHBB", 4, date.year, date.month, date.day))

    def call(self, command: str) -> Any:
        """Assumes one column, and numbers and lengths that fit in one byte."""
        statement, _, parameter = command.partition(" <- ")
        if parameter:
            self.send_prepared(statement, datetime.date.fromisoformat(parameter))
        else:
            self.send(0, b"\x03" + statement.encode())
        first = self.receive()
        if first[0] == 0xFF:
            return error(int.from_bytes(first[1:3], "little"), first[3:])
        if first[0] == 0:
            return {"affected rows": first[1], "insert id": first[2]}
        self.until_eof()
        return [None if row[0] == 0xFB else row[1:].decode() for row in self.until_eof()]


class Postgres:
    def __init__(self, stream: BinaryIO) -> None:
        self.stream = stream
        self.exchange(b"", struct.pack(">HH", 3, 0) + b"user\0app\0\0")

    def write(self, kind: bytes, payload: bytes) -> None:
        self.stream.write(kind + struct.pack(">I", len(payload) + 4) + payload)

    def exchange(self, kind: bytes, payload: bytes) -> Any:
        """Returns the rows and the command tag, or the error."""
        self.write(kind, payload)
        self.stream.flush()
        result: list[Any] = []
        failure = None
        while kind != b"Z":
            kind, length = struct.unpack(">cI", self.stream.read(5))
            body = self.stream.read(length - 4)
            if kind == b"E":
                fields = {field[:1]: field[1:] for field in body.split(b"\0")}
                failure = error(fields[b"C"].decode(), fields[b"M"])
            elif kind == b"C":
                result.append(body[:-1].decode())
            elif kind == b"D":
                # The length of a value is below 256, so it starts with 3 zero bytes.
                result.append([value[1:].decode() for value in body[2:].split(b"\0\0\0")[1:]])
        return failure or result

    def call(self, command: str) -> Any:
        statement, _, parameter = command.encode().partition(b" <- ")
        if not parameter:
            return self.exchange(b"Q", statement + b"\0")
        # Parse, Bind, Execute and Sync, with the unnamed statement and portal, in text format.
        self.write(b"P", b"\0" + statement + b"\0" + struct.pack(">H", 0))
        self.write(b"B", b"\0\0" + struct.pack(">HHI", 0, 1, len(parameter)) + parameter + struct.pack(">H", 0))
        self.write(b"E", b"\0" + struct.pack(">I", 0))
        return self.exchange(b"S", b"")


Session = TypeVar("Session", Redis, Mysql, Postgres)


@contextlib.contextmanager
def connect(address: str, client: type[Session]) -> Iterator[Session]:
    host, port = address.split(":")
    with socket.create_connection((host, int(port)), TIMEOUT_SECONDS) as connection, connection.makefile("rwb") as stream:
        yield client(stream)


def replies(name: str, address: str, client: type[Session], commands: str) -> Iterator[str]:
    with connect(address, client) as session:
        for command in items(commands):
            reply = session.call(command.removeprefix("~"))
            is_summarized = command.startswith("~") and not str(reply).startswith("error")
            yield f"{name} {command.removeprefix('~')}: {type(reply).__name__ if is_summarized else json.dumps(reply)}"


def responses(highwater: Highwater, name: str, address: str, paths: str) -> Iterator[str]:
    for method in ("GET", "POST"):
        for path in items(paths):
            response = highwater.request(method, f"http://{address}{path}")
            subject = f"{name} {method} {path}: {response.status} {response.headers.get_content_type()}"
            if code := response.headers["Highwater-Error"]:
                yield f"{subject} {code} {response.headers['Highwater-Outcome']}"
                body = response.json() if response.text else {}
                yield from (f"{subject} .{key}" + (f" {value}" if key == "code" else "") for key, value in body.items())
            else:
                yield f"{subject} {response.text}"


def protocols(highwater: Highwater) -> Iterator[str]:
    listeners = " ".join(f"--{name}-listen 127.0.0.1:0" for name in LISTENERS)
    options = f"{listeners} --redis-advertise ids.example:6379 --leaf-snowflake-sequence flakes --heartbeat-ms 500"
    serve = f"serve --listen 127.0.0.1:0 --peer-listen 127.0.0.1:0 --data-dir protocols --mysql-exact-rows exact {options}"
    with highwater.spawn(serve, "protocols.log", HIGHWATER_AUTO_CREATE_PREFIX="day:* expire=ignore"):
        ready = json.loads(wait_until("the node listens", lambda: highwater.read("protocols/ready.json")))
        highwater.wait_until_ready(f"http://{ready['api']}")
        for name, settings in SEQUENCES.items():
            highwater.request("PUT", f"http://{ready['api']}/v1/sequences/{name}", settings)
        yield from replies("redis", ready["redis"], Redis, REDIS)
        yield from replies("sentinel", ready["sentinel"], Redis, SENTINEL)
        yield from replies("mysql", ready["mysql"], Mysql, MYSQL)
        yield from replies("postgres", ready["postgres"], Postgres, POSTGRES)
        yield from responses(highwater, "leaf", ready["leaf"], LEAF)
        for fact in responses(highwater, "leaf", ready["leaf"], "/api/snowflake/get/any"):
            yield re.sub(r"\d{19}$", "19 digits", fact)
        yield from responses(highwater, "tinyid", ready["tinyid"], TINYID)
