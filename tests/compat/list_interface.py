"""Prints the interface of a build, one fact per line. tests/system/storage/compat compares it with interface.txt.

    python3 tests/compat/list_interface.py BINARY clients

Every fact comes from running the binary, importing the Python client or compiling the Java client, not from source
text. A compatible change only adds lines. For that reason a set that must not grow, such as a command's required
arguments, is a single line.
"""

from __future__ import annotations

import contextlib
import json
import re
import socket
import sys
import tarfile
import tempfile
from pathlib import Path
from typing import Any

from harness import Facts, Highwater, items, wait_until
from list_clients import java_client, python_client
from list_protocols import protocols
from postgres_server import running_postgres

# Hidden flags, aliases and other spellings that the list of options in the help does not show.
OTHER_SPELLINGS = """
serve --end-with-stdin; chaos --plant idle; serve --log-level warning; config show
sequence get; sequence ls; sequence delete; sequence rm; member ls; member rm; token get; token ls
--url http://x --token-file f --ca-cert f lease; agent --max-age 0; agent --reserve 0; agent --reserve 15m
"""

CONFIG_LINES = """
admin_listen = "127.0.0.1:0"; admin_token_file = "f"; audit_log = "f"; auto_create = true; ca_cert = "f"; cluster = "f"
cluster_secret_file = "f"; data_dir = "f"; disk_free_mib_min = 1; feature_level_max = 1; grant_log = "f"; heartbeat_ms = 40
insecure = true; join = ["f"]; listen = "127.0.0.1:0"; node = 1; peer_listen = "127.0.0.1:0"; peer_tls_ca = "f"
peer_tls_cert = "f"; peer_tls_key = "f"; quota = ["p* requests_per_second=1 ids_per_second=1 lease_max=1"]
snapshot_entries = 100; threads = 1; tls_cert = "f"; tls_key = "f"
advertise = "a:1"; allowed_origin = ["https://a"]; auto_create_prefix = ["p* start=1 increment=1 max_value=9 cache=0 max_lease=1 expire=ignore"]
auto_join = true; cluster_id = "11111111111111111111111111111111"; drain_delay = "1s"; election_timeout_ms = 200
leader_priority = 1; leaf_listen = "a:1"; leaf_token_file = "f"; log_format = "json"; log_level = "info"; mysql_listen = "a:1"
peer_advertise = "a:1"; postgres_listen = "a:1"; redis_advertise = "a:1"; redis_listen = "a:1"; require_init = true
segment_plain_http = true; sentinel_listen = "a:1"; tinyid_listen = "a:1"; tinyid_segment_size = 1; trusted_proxy = ["10.0.0.0/8"]
leaf_snowflake_sequence = "p"; mysql_exact_rows = ["t"]
"""
CLUSTER_FILE = 'cluster = {name = "c"}\nnode = [{id = 1, api = "127.0.0.1:1", peer = "127.0.0.1:2"}]'

LEASE_LINE = {"v": 1, "worker": "w", "node": 1, "sequence": "p", "count": 1, "key": None, "sent_ns": 1, "received_ns": 2}
GRANT_LINE = json.dumps(LEASE_LINE | {"outcome": "granted", "first": 1, "last": 1, "increment": 1}) + "\n"
FILES = {
    "marks.csv": "sequence,at_least,start,increment,max_value,cache,max_lease\nimported,50,1,1,1000,0,100\n",
    "marks.ndjson": '{"sequence":"imported","at_least":60}\n',
    "bad.csv": "sequence,at_least\np,many\n",
    "floors.csv": "p,5000000\n",
    "counter.csv": "sequence,at_least\ncounter,50\n",
    "early.csv": "sequence,at_least\nearly,50\n",
    "overrun.csv": "sequence,at_least\ncounter,151\n",
    "smallserial.csv": "sequence,at_least,max_value\nsmallserial,50,32767\n",
    "odd.csv": "sequence,at_least,start,increment\nsharded,51,1,2\n",
    "even.csv": "sequence,at_least,start,increment\nsharded,60,2,2\n",
    "settings.csv": "sequence,at_least,cache,time_layout\ndeclared,unused,10,\ndeclared-js,unused,,js\n",
    "empty.grants": "",
    "leaf.csv": "biz_tag,max_id\nleaf,50\n",
    "dump.sql": "CREATE SEQUENCE public.dumped;\nSELECT pg_catalog.setval('public.dumped', 5, true);\nCREATE SEQUENCE c CYCLE;\n",
    "prometheus.json": '[{"metric":{"sequence":"p"},"value":[1,"5"]}]',
    "holds.ndjson": GRANT_LINE,
    "violated.ndjson": GRANT_LINE * 2,
}

# Run in order against one node that has the sequence `p` and the learner 2.
COMMANDS = """
wait --ready; cluster status; cluster status --can-stop 1; cluster status --can-stop 9; cluster transfer-leader --to 1
member list; member promote 1; member promote 9; member demote 2; member remove 1
sequence create q --max-value 10; sequence create q; sequence create c --cache 100; sequence create d --dry-run
sequence create int4 --column int4; sequence create js --column js; sequence create int8 --column int8
lease q 2 --key k; lease q 3 --key k; lease q 100; lease c; lease missing; lease q 0; next q 2
sequence show p; sequence list; sequence alter q --max-lease 5; sequence alter q --max-value 1; sequence advance q 4
sequence retire q; lease q; sequence import marks.csv; sequence check marks.csv; sequence check marks.ndjson
sequence import marks.ndjson; sequence import bad.csv; sequence import missing.csv
token create t --scope read --scope lease:q* --lease-max 5 --expires-in 1d; token create u --scope read --out u.token
token create t --scope admin; token show t; token list; token rotate t; token revoke t; token show t
lease p --token-file u.token; lease p --token-file missing; lease p --url ftp://x; token generate --out new.token
backup b; backup b; backup missing/b; restore b --data-dir restored; restore bad.csv --data-dir restored
restore b --data-dir restored --advance-by 1 --floors floors.csv --old-cluster-is-stopped
restore b --data-dir restored --no-advance --old-cluster-is-stopped; inspect restored; inspect missing
backup from-dir --from-dir restored; verify holds.ndjson; verify violated.ndjson; verify bad.csv
bench p --clients 1 --warmup 100ms --duration 1s; cert ca --dir other; cert node x --dir other
status; status --check; version; config; config --heartbeat-ms 5; init --data-dir new; init --data-dir restored
cluster prepare a.example --dir prepared; cluster finish-restore; member prune --keep a.example:1
sequence import marks.csv --dry-run; sequence create bigserial --column bigserial
sequence alter c --max-value 9223372036854775807 --allow-string-ids
sequence create day:20191231; sequence create day:20200101; sequence purge --prefix day: --before day:20200101 --dry-run
sequence purge --prefix day: --before day:20200101; sequence purge --prefix day: --before day:20200101 --yes; lease day:20191231
token create v --scope backup; token sequence-limit v; token sequence-limit v 5
restore b --data-dir suggested --advance-suggested --floor unknown=5 --old-cluster-is-stopped --yes
restore b --data-dir known --advance-by 1 --all-sequences-known --old-cluster-is-stopped
sequence create timed --time js; sequence show timed; lease timed; sequence time timed 256921234567890; sequence time p 1
sequence create custom --time 1420070400000:22; sequence create tso --time tso; sequence create bad --time nonsense
sequence create converted; sequence alter converted --time snowflake --column bigint --allow-string-ids; sequence list --prefix timed
sequence advance timed 8800000000000000 --yes; sequence retire timed; sequence import leaf.csv; sequence import dump.sql --skip c
sequence create small:1 --max-value 9; lease small:1 5; sequence advance tso 9000000000000000000 --yes; backup timed; inspect timed
restore timed --data-dir estimated --advance-suggested --yes --old-cluster-is-stopped
restore b --data-dir evidence --floors grants --floors prometheus.json --floors timed --floors known --old-cluster-is-stopped --yes
reset --data-dir known; reset --data-dir node-1; backup from-reset --from-dir known/reset/1
sequence import counter.csv --margin 100; sequence import counter.csv --margin 101; lease counter --count 2
sequence check counter.csv --margin; sequence check overrun.csv --margin; next counter --count 2
sequence alter counter --max-lease 9; token revoke v; backup later; cluster force-quorum
restore timed --data-dir merged --advance-suggested --dry-run; restore later timed --data-dir merged --no-advance --dry-run
restore later timed --data-dir merged --advance-suggested --old-cluster-is-stopped --yes; reset --data-dir merged --yes
sequence import smallserial.csv --margin 100000; sequence import smallserial.csv --margin 100000 --margin-for smallserial=100
sequence import smallserial.csv --margin 100 --margin-for missing=1; sequence check smallserial.csv --margin
restore later --data-dir logged --floors grants empty.grants --advance-suggested --dry-run
restore later --data-dir logged --floors grants empty.grants --advance-suggested --old-cluster-is-stopped --yes
init --data-dir node-1; errors Fenced; errors ErrFenced; errors UnknownOutcome
sequence import odd.csv counter.csv --same-sequences
sequence import odd.csv even.csv --same-sequences --merge-shards --margin 100; sequence import counter.csv --merge-shards
sequence import settings.csv; sequence export p --move; sequence export missing
lease p --cluster-id 11111111111111111111111111111111; sequence show p --cluster-id 11111111111111111111111111111111
sequence create 20191231; sequence create 20200101
sequence purge --prefix 20 --before 20200101 --yes; lease 20191231
sequence create early; lease early; sequence import early.csv; token rotate u --out bad.csv
token generate --out first.token; token generate --out second.token
token create declared --scope read --secret-file first.token; token create declared --secret-file first.token --scope read
token create declared --scope read --secret-file second.token; token rotate declared --secret-file second.token
token create declared --secret-file second.token --scope read; token create declared --scope admin --secret-file second.token
token show declared; token create root --scope read --secret-file admin.token
token generate --out third.token; token create replaced --scope read --secret-file third.token --replace --expires-in 90d
token generate --out fourth.token; token create replaced --scope admin --secret-file fourth.token --replace --expires-in 90d
token create replaced --scope read --secret-file fourth.token --replace --overlap 7d --force --expires-in 90d
token rotate replaced --secret-file fourth.token --overlap 0s; token rotate replaced --secret-file fourth.token --expires-in 1d
errors shard_conflict; agent --listen 127.0.0.1:0 --reserve 15m --max-age 1s
wait; lease p --timeout 1ms; lease p --ca-cert bad.csv
errors exhausted; errors nonsense; nonsense; member remove 2; member add --timeout 1s
serve --heartbeat-ms 5; serve --listen 127.0.0.1:0 --peer-listen 127.0.0.1:0 --data-dir node-1
"""

# These change nothing. VOTER and LEARNER stand for the API addresses of the two members.
ADDRESS_COMMANDS = """
status --can-stop VOTER; status --can-stop a.example:1; cluster transfer-leader --to VOTER; member promote VOTER
member demote LEARNER; member remove a.example:1; member prune --keep VOTER,LEARNER; member prune --keep VOTER,a.example:1
"""

SHARD_SCHEMA = """
CREATE TABLE photos (id bigserial); CREATE TABLE events (id serial); CREATE TABLE jobs (id serial);
COMMENT ON SEQUENCE jobs_id_seq IS 'highwater: local'
"""
# Run in order against the database `shard`, which has that schema.
SHARD_COMMANDS = """
postgres check shard; postgres convert shard --dry-run; postgres convert shard
postgres convert shard --reserve 1m --max-age 1s; postgres convert shard --table missing --yes
postgres check user=missing; postgres check port=1
postgres convert options=-cdefault_transaction_read_only=on --yes
postgres convert shard --table events --sequence ordered --max-age 1s --margin 100 --no-switch --yes
postgres convert shard --table events --sequence ordered --max-age 1s --lock-timeout 5s --listener-sslmode disable --yes
postgres convert shard --skip events --reserve 1h --yes; postgres convert shard --table photos --reserve 1m --dry-run
postgres convert shard --dry-run; postgres check shard --table photos --skip events
postgres discard shard; postgres discard shard --sequence ordered; postgres discard shard --sequence missing
postgres check postgres; postgres detach shard --yes; postgres detach shard --force; postgres detach shard --force --yes
"""
# Run in order against the databases `first` and `second`, which also have that schema.
NATIVE_COMMANDS = """
postgres convert first second --native --reserve 1m; postgres convert first second --native --join --prefix none. --yes
postgres convert first second --native --prefix app. --range 1000 --yes; postgres check first second; postgres check first
postgres convert first second --renew --yes; postgres convert first --forget postgresql:///missing --dry-run
postgres convert first --forget unlisted --dry-run
postgres convert first --forget missing --dry-run; postgres convert first second --table photos --reserve 1m --yes
postgres uninstall first second --yes; postgres convert first second --native --yes; postgres uninstall first second
postgres uninstall first second --yes; postgres convert first second --native --prefix app. --join --dry-run
"""

REQUESTS: list[tuple[str, str, Any]] = [
    ("PUT", "/v1/sequences/h", {"start": 1, "increment": 1, "max_value": 900, "cache": 0, "max_lease": 99}),
    ("PUT", "/v1/sequences/wide", {"max_value": "18446744073709551615"}),
    *[("PUT", f"/v1/sequences/column-{column}", {"column": column}) for column in ("int4", "js", "int8")],
    ("PATCH", "/v1/sequences/h", {"max_value": 1000}),
    ("POST", "/v1/sequences/h/leases", {"count": 2}),
    ("POST", "/v1/sequences/wide/leases?count=2&timeout=30s", None),
    ("POST", "/v1/leases", [{"sequence": "h", "count": 2}]),
    ("POST", "/v1/leases", [{"sequence": "missing"}]),
    ("POST", "/v1/sequences/h/advance", {"to": 50}),
    ("POST", "/v1/sequences/h/advance?purpose=skip", {"to": 51}),
    ("POST", "/v1/sequences/h/advance?purpose=grant", {"to": 52}),
    ("POST", "/v1/sequences", [{"sequence": "h", "at_least": 60}]),
    ("POST", "/v1/sequences?rounding=none", [{"sequence": "h", "at_least": 61}]),
    ("DELETE", "/v1/sequences/h", None),
    ("PUT", "/v1/tokens/h", {"hash": "0" * 64, "scopes": ["read"]}),
    *[("GET", f"/v1/{path}", None) for path in ("sequences/p", "sequences", "cluster", "cluster/members", "backup")],
    *[("GET", path, None) for path in ("/v1/tokens", "/v1/tokens/h", "/livez", "/readyz", "/metrics", "/", "/missing")],
    ("PUT", "/v1/tokens/h/sequence-limit", {"limit": 5}),
    ("GET", "/v1/tokens/h/sequence-limit", None),
    ("DELETE", "/v1/tokens/h", None),
    *[("PUT", f"/v1/sequences/h:{day}", None) for day in (20191231, 20200101)],
    ("POST", "/v1/purges", {"prefix": "h:", "before": "h:20200101"}),
    ("POST", "/v1/cluster/finish-restore", None),
    ("GET", "/healthz", None),
    *[
        ("PUT", f"/v1/sequences/time-{layout}", {"time": layout})
        for layout in ("js", "snowflake", "tso", "1420070400000:22")
    ],
    ("PUT", "/v1/sequences/time-object", {"time": {"since_ms": 1420070400000, "shift": 22}}),
    ("PATCH", "/v1/sequences/column-js", {"time": "js"}),
    ("POST", "/v1/sequences/time-js/leases", None),
    ("GET", "/v1/sequences/time-js", None),
    ("PUT", "/v1/sequences/limited", None),
    ("POST", "/v1/sequences/limited/leases?count=2", None),
    ("POST", "/v1/cluster/force-quorum", None),
    ("GET", "/v1/sequences?order=exhaustion&prefix=missing", None),
]
AGENT_REQUESTS: list[tuple[str, str, Any]] = [
    ("POST", "/v1/sequences/p/next?count=2", None),
    ("POST", "/v1/sequences/p/leases", {"count": 2}),
    ("POST", "/v1/sequences/missing/next", None),
    ("GET", "/livez", None),
    ("GET", "/readyz", None),
    ("GET", "/healthz", None),
    ("POST", "/v1/sequences/p/discard", None),
]
LEASE_HEADERS = [
    {"Idempotency-Key": "hedged", "Highwater-Hedged": "false"},
    {"Idempotency-Key": "hedged", "Highwater-Hedged": "true"},
    {"Idempotency-Key": '""'},
    {"Highwater-Optional": "true"},
]


def fields(subject: str, value: Any) -> Facts:
    """Lists the path of each JSON field."""
    if isinstance(value, list):
        for item in value:
            yield from fields(f"{subject}[]", item)
    elif isinstance(value, dict):
        for name, item in value.items():
            yield f"{subject}.{name}"
            yield from fields(f"{subject}.{name}", item)


def command_line(highwater: Highwater, command: str = "") -> Facts:
    """Lists subcommands, arguments, flags, defaults, choices and environment variables from the help."""
    text = highwater.run(f"help {command}").stdout
    subject = f"cli highwater {command}".strip() + ":"
    sections = dict(re.findall(r"^(\w+):\s((?:.|\n(?!\w))*)", text, re.MULTILINE))
    required = re.sub(r"\[.*?\]", "", sections["Usage"])
    flags = sorted(re.findall(r"--[\w-]+", required))
    positional = re.sub(r"--[\w-]+( <.*?>)?", "", required).count("<")
    yield f"{subject} requires {positional} arguments and the flags {flags}"
    for position, _ in enumerate(re.findall(r"^  [<\[]", sections.get("Arguments", ""), re.MULTILINE), 1):
        yield f"{subject} argument {position}"
    for option in re.split(r"^ {2,6}(?=-\w, --|--\w)", sections["Options"], flags=re.MULTILINE)[1:]:
        short, flag, value = re.findall(r"(?:(-\w), )?(--[\w-]+)( <|\[=)?", option)[0]
        yield f"{subject} {flag}" + {"": "", " <": " VALUE", "[=": "[=VALUE]"}[value]
        if short:
            yield f"{subject} {flag} short {short}"
        for kind, values in re.findall(r"\[(env|default|possible values): (.*?)=?\]", " ".join(option.split())):
            if (flag, kind) != ("--feature-level-max", "default"):  # It rises with each new level.
                yield from (f"{subject} {flag} {kind} {value}" for value in values.split(", "))
        yield from (
            f"{subject} {flag} possible values {value}" for value in re.findall(r"^ +- ([\w-]+):", option, re.MULTILINE)
        )
    groups = re.findall(r"^Commands.*:\n((?: .*\n)*)", text, re.MULTILINE)
    for name in re.findall(r"^  (\w\S*)", "".join(groups), re.MULTILINE):
        if name != "help":
            yield from command_line(highwater, f"{command} {name}".strip())


def other_spellings(highwater: Highwater) -> Facts:
    for command in [*items(OTHER_SPELLINGS), "serve --nonsense"]:
        yield f"cli highwater {command} --help: exit {highwater.run(f'{command} --help').returncode}"


def toml_keys(highwater: Highwater) -> Facts:
    """A line is accepted if the parser gets past it and rejects the unknown key that follows.

    The invalid heartbeat keeps the node from starting in any case.
    """
    cases = [("--config", line) for line in [*items(CONFIG_LINES), "nonsense = 1", 'threads = "x"']]
    for flag, text in [*cases, ("--node 1 --cluster", CLUSTER_FILE)]:
        (highwater.directory / "probe.toml").write_text(f"{text}\nzzz = 1\n")
        accepted = "zzz" in highwater.run(f"serve --heartbeat-ms 5 {flag} probe.toml").stderr
        yield f"toml {flag}: {'accepts' if accepted else 'rejects'} {'; '.join(items(text))}"


def schema(subject: str, value: dict[str, Any]) -> Facts:
    if "$ref" in value:
        yield f"{subject} is {value['$ref'].split('/')[-1]}"
    if "type" in value:
        yield f"{subject} type {json.dumps(value['type'])}"
    if "const" in value:
        yield f"{subject} value {value['const']}"
    yield from (f"{subject} value {constant}" for constant in value.get("enum", []))
    if value.get("additionalProperties") is False:  # Only request bodies reject unknown fields.
        yield f"{subject} requires {sorted(value.get('required', []))}"
    else:
        yield from (f"{subject}.{name} always present" for name in value.get("required", []))
    for name, item in value.get("properties", {}).items():
        yield from schema(f"{subject}.{name}", item)
    for item in value.get("anyOf", []) + value.get("oneOf", []):
        yield from schema(subject, item)
    if "items" in value:
        yield from schema(f"{subject}[]", value["items"])


def openapi(highwater: Highwater) -> Facts:
    return routes(json.loads(highwater.run("openapi").stdout))


def routes(document: dict[str, Any]) -> Facts:
    """Lists the routes and bodies of an OpenAPI document. Other tests check the document against the responses."""
    components = document["components"]
    for name, value in components["schemas"].items():
        if name != "Column":  # The set of accepted types is open. REQUESTS checks that each is accepted.
            yield from schema(f"body {name}", value)
    for path, operations in document["paths"].items():
        for method, operation in operations.items():
            subject = f"route {method.upper()} {path}:"
            for item in operation.get("parameters", []):
                parameter = components["parameters"][item["$ref"].split("/")[-1]] if "$ref" in item else item
                yield f"{subject} {parameter['in']} {parameter['name']}"
            successes = [(status, body) for status, body in operation["responses"].items() if status.startswith("2")]
            for status, body in [("request", operation.get("requestBody", {})), *successes]:
                yield from (f"{subject} {status} header {name}" for name in body.get("headers", {}))
                for media, content in (body.get("content", {}) | body.get("x-alternative-content", {})).items():
                    yield from schema(f"{subject} {status} {media}", content.get("schema", {}))


def error_codes(highwater: Highwater) -> Facts:
    errors = highwater.json("errors")
    yield from fields("run highwater errors: stdout ", errors)
    for error in errors["errors"]:
        yield f"error {error['code']}: {error['status']} {error['outcome']}"
    for error in errors["cli_errors"]:
        yield from (f"cli error {error['code']}: exit {code}" for code in error["exits"])


def planned_values(subject: str, plan: dict[str, Any]) -> Facts:
    """Lists the words in the plan of `postgres convert` that a script can compare."""
    for planned in plan["sequences"]:
        for name in ("action", "cluster_change", "mode"):
            if isinstance(planned[name], str):
                yield f"{subject}.sequences[].{name} = {planned[name]}"
    for change in plan["other_changes"]:
        yield f"{subject}.other_changes[].kind = {change['kind']}"


def run_command(highwater: Highwater, command: str, **env: str) -> Facts:
    """Lists a command's exit code, its error code and the fields of its JSON output."""
    result = highwater.run(f"{command} --json", **env)
    subject = f"run highwater {command}:"
    errors = [json.loads(line) for line in result.stderr.splitlines() if line.startswith('{"error":')]
    yield " ".join([f"{subject} exit {result.returncode}", *(error["error"]["code"] for error in errors)])
    for error in errors:
        yield from fields("run stderr ", error)
    for line in result.stdout.splitlines():
        subject = f"run highwater {' '.join(command.split()[:2])}: stdout "
        output = json.loads(line)
        yield from fields(subject, output)
        if command.startswith("postgres convert"):
            yield from planned_values(subject, output)


def requests(highwater: Highwater, server: str, url: str, cases: list[tuple[str, str, Any]]) -> Facts:
    for method, path, body in cases:
        response = highwater.request(method, url + path, body)
        subject = f"{server} {method} {path}: {response.status} {response.headers.get_content_type()}"
        yield subject
        if subject.endswith("json"):
            yield from fields(f"{subject} ", response.json())


def lease_headers(highwater: Highwater, url: str) -> Facts:
    path = "/v1/sequences/p/leases?timeout=60s"
    for headers in LEASE_HEADERS:
        response = highwater.request("POST", url + path, None, headers)
        subject = f"node POST {path} with {json.dumps(headers)}:"
        yield f"{subject} {response.status} {response.json().get('code', 'granted')}"
        if "Idempotency-Replayed" in response.headers:
            yield f"{subject} header Idempotency-Replayed"


def cluster_header(highwater: Highwater, url: str) -> Facts:
    """Lists the responses to requests that name a cluster. A client uses them to recognize another cluster."""
    own = highwater.request("GET", f"{url}/v1/cluster").json()["cluster"]
    for name, cluster in [("its own", own), ("another", "1" * 32)]:
        for method, path in [("GET", "/v1/cluster"), ("POST", "/v1/sequences/p/leases?timeout=60s")]:
            response = highwater.request(method, url + path, None, {"Highwater-Cluster": cluster})
            subject = f"node {method} {path} with {name} cluster in Highwater-Cluster:"
            yield f"{subject} {response.status}"
            if response.status >= 400:
                yield f"{subject} {response.json()['code']}"
                yield from fields(f"{subject} ", response.json())


def metrics(text: str) -> Facts:
    for name, kind in re.findall(r"^# TYPE (\S+) (\S+)", text, re.MULTILINE):
        yield f"metric {name}: {kind}"
    for name, labels in re.findall(r"^(\w+)\{(.*)\}", text, re.MULTILINE):
        yield from (f"metric {name}: label {label}" for label in re.findall(r'(\w+)="', labels))


def unreachable_nodes(highwater: Highwater) -> Facts:
    with socket.socket() as port:
        port.bind(("127.0.0.1", 0))
        url = f"http://127.0.0.1:{port.getsockname()[1]}"
        yield from run_command(highwater, "lease refused --timeout 1s", HIGHWATER_URL=url)
        port.listen()
        yield from run_command(highwater, "lease unanswered --timeout 2s", HIGHWATER_URL=url)


def agent(highwater: Highwater) -> Facts:
    with highwater.spawn("agent --listen 127.0.0.1:0 --timeout 60s", "agent.log"):
        found = wait_until("the agent listens", lambda: re.search(r"http://127\S+\d", highwater.read("agent.log")))
        yield from requests(highwater, "agent", found[0], AGENT_REQUESTS)
        yield from (f"agent {fact}" for fact in routes(highwater.request("GET", f"{found[0]}/openapi.json").json()))


def restore_from_archive(highwater: Highwater) -> Facts:
    """Restores two of the backups that COMMANDS writes, with floors from the same tar archive."""
    with tarfile.open(highwater.directory / "backups.tar", "w") as archive:
        for name in ("timed", "later", "grants"):
            archive.add(highwater.directory / name, f"archived/{name}")
    options = "--floors archived/grants --advance-suggested --old-cluster-is-stopped --yes"
    yield from run_command(highwater, f"restore backups.tar --data-dir untarred {options}")


def exports(highwater: Highwater) -> Facts:
    """Lists the values in exports of sequences that COMMANDS creates, because an earlier release may import them."""
    for arguments in ("--prefix declared", "q sharded", "q --move"):
        for entry in highwater.json(f"sequence export {arguments}"):
            subject = f"run highwater sequence export {arguments}: {entry['sequence']}"
            for name, value in entry.items():
                is_from_clock = name == "at_least" and "time_layout" in entry
                yield f"{subject}.{name}" + ("" if is_from_clock else f" = {json.dumps(value)}")


def members_by_address(highwater: Highwater) -> Facts:
    """Runs ADDRESS_COMMANDS. The ports vary, so the facts keep the placeholders."""
    voter, learner = (member["api"] for member in highwater.json("member list")["members"])
    for template in items(ADDRESS_COMMANDS):
        command = template.replace("VOTER", voter).replace("LEARNER", learner)
        yield from (fact.replace(command, template) for fact in run_command(highwater, command))


def add_prepared_host(highwater: Highwater) -> Facts:
    """Adds a host to the cluster that COMMANDS prepares. The update needs the node.toml of an existing host."""
    prepared = highwater.directory / "prepared"
    with tarfile.open(prepared / "a.example.tar") as archive:
        node_file = archive.extractfile("etc/highwater/node.toml")
        assert node_file
        (prepared / "node.toml").write_bytes(node_file.read())
    yield from run_command(highwater, "cluster prepare b.example --dir prepared --update")


def shards(highwater: Highwater) -> Facts:
    """Runs `highwater postgres` against a real server. Each command gets the variables of that server and its node."""
    highwater.json("token generate --out shards.token")
    listeners = "--listen 127.0.0.1:0 --peer-listen 127.0.0.1:0 --postgres-listen 127.0.0.1:0"
    serve = f"serve {listeners} --data-dir shards --admin-token-file shards.token --heartbeat-ms 500"
    with highwater.spawn(serve, "shards.log"), running_postgres() as server:
        for database in ("shard", "first", "second"):
            server.create(database, SHARD_SCHEMA)
        ready = json.loads(wait_until("the node listens", lambda: highwater.read("shards/ready.json")))
        url = f"http://{ready['api']}"
        highwater.wait_until_ready(url)
        node = {"HIGHWATER_URL": url, "HIGHWATER_TOKEN_FILE": "shards.token", "HIGHWATER_LISTENER": ready["postgres"]}
        for command in items(SHARD_COMMANDS + NATIVE_COMMANDS):
            yield from run_command(highwater, command, **server.variables, **node, PGDATABASE="shard")


def running_node(highwater: Highwater) -> Facts:
    """Starts a node with TLS, tokens and a learner, because some metrics and fields exist only then."""
    for command in ("token generate --out admin.token", "cert ca", "cert node 127.0.0.1 --name node"):
        highwater.json(command)
    for name, text in FILES.items():
        (highwater.directory / name).write_text(text)
    serve = "serve --listen 127.0.0.1:0 --peer-listen 127.0.0.1:0 --admin-token-file admin.token --heartbeat-ms 500"
    logs = "--audit-log audit --grant-log grants --log-format json"
    quota = "limited lease_max=1"
    with contextlib.ExitStack() as stack:
        first = f"{serve} --data-dir node-1 --tls-cert node.crt --tls-key node.key --ca-cert ca.crt {logs}"
        stack.enter_context(highwater.spawn(first, "node-1.log", HIGHWATER_LOG="info,traces=debug", HIGHWATER_QUOTA=quota))
        ready = json.loads(wait_until("the node listens", lambda: highwater.read("node-1/ready.json")))
        yield from fields("file ready.json: ", ready)
        url = f"https://{ready['api']}"
        highwater.env |= {"HIGHWATER_URL": url, "HIGHWATER_TOKEN_FILE": "admin.token", "HIGHWATER_CA_CERT": "ca.crt"}
        highwater.wait_until_ready(url)
        stack.enter_context(highwater.spawn(f"{serve} --data-dir node-2 --join {url}", "node-2.log"))
        wait_until("the learner has joined", lambda: len(highwater.json("member list")["members"]) == 2)

        highwater.json("sequence create p")
        trace = {"traceparent": f"00-{'1' * 32}-{'1' * 16}-01"}

        def lease_until_measured() -> bool:
            highwater.request("POST", f"{url}/v1/sequences/p/leases", None, trace)
            text = highwater.request("GET", f"{url}/metrics").text
            return 'ids_per_second{sequence="p"}' in text and "peer_round_trip_seconds{" in text

        wait_until("the rate of p and the round trip to the learner are known", lease_until_measured)
        yield from requests(highwater, "node", url, REQUESTS)
        yield from lease_headers(highwater, url)
        yield from cluster_header(highwater, url)
        wait_until(
            "the lead of time-js is known", lambda: "ahead_seconds{" in highwater.request("GET", f"{url}/metrics").text
        )
        yield from metrics(highwater.request("GET", f"{url}/metrics").text)
        yield from agent(highwater)
        yield from members_by_address(highwater)
        for command in items(COMMANDS):
            yield from run_command(highwater, command)
        yield from exports(highwater)
        yield from restore_from_archive(highwater)
        yield from add_prepared_host(highwater)
        with highwater.open("GET", f"{url}/v1/events", None, {}) as events:
            event = next(line for line in events if line.startswith(b"data:") and b'"leader"' in line)
            yield from fields("event leader: ", json.loads(event.removeprefix(b"data:")))
        for name in ("audit", "grants"):
            for line in highwater.read(name).split("\n")[:-1]:
                yield from fields(f"file {name}: ", json.loads(line))
        traced = next(line for line in highwater.read("node-1.log").splitlines() if '"span_id"' in line)
        yield from fields("log with HIGHWATER_LOG=info,traces=debug: ", json.loads(traced))


def list_interface(binary: Path, clients: Path) -> set[str]:
    facts = {*python_client(clients / "python"), *java_client(clients / "java")}
    with tempfile.TemporaryDirectory() as scratch:
        highwater = Highwater(binary, Path(scratch))
        for source in (
            command_line,
            other_spellings,
            toml_keys,
            openapi,
            error_codes,
            unreachable_nodes,
            protocols,
            shards,
            running_node,
        ):
            facts.update(source(highwater))
    return facts


if __name__ == "__main__":
    print("\n".join(sorted(list_interface(*map(Path, sys.argv[1:])))))
