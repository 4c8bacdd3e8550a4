"""The driver of `highwater agent`. The agent cannot change a sequence, so changes use the CLI and then `discard`."""

import http.client
import json
import os
import subprocess
import sys
from contextlib import closing

from shared import in_threads, serve

PROGRAM = ["setpriv", "--pdeathsig", "KILL", os.environ["HIGHWATER_TEST_PROGRAM"]]
KINDS = {"unavailable": "unavailable", "timed_out": "unknown", "fenced": "fenced"}


class Problem(Exception):
    def describe(self):
        (problem,) = self.args
        kind = KINDS.get(problem["code"], "refused")
        text = f"{problem['detail']}; {problem.get('hint')}"
        return {"kind": kind, "outcome": problem["outcome"], "code": problem["code"], "text": text}


class Driver:
    def open(self, urls, sequence, deadline_ms, token_file, cluster_id, max_age_ms=None, reserve_ms=None):
        self.name = sequence
        token = ["--token-file", token_file] if token_file else []
        self.options = ["--url", ",".join(urls), *token, "--timeout", f"{deadline_ms}ms"]
        pin = ["--cluster-id", cluster_id] if cluster_id else []
        age = [] if max_age_ms is None else ["--max-age", f"{max_age_ms}ms" if max_age_ms else "0"]
        reserve = [] if reserve_ms is None else ["--reserve", f"{reserve_ms}ms" if reserve_ms else "0"]
        command = [*PROGRAM, "agent", "--listen", "127.0.0.1:0", *self.options, *pin, *age, *reserve]
        self.agent = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, text=True)
        self.address = self.agent.stdout.readline().strip().removeprefix("http://")
        if not self.address:
            sys.exit("the agent did not start")

    def connect(self):
        return closing(http.client.HTTPConnection(self.address))

    def post(self, agent, route, headers=(), sequence=None):
        agent.request("POST", f"/v1/sequences/{sequence or self.name}/{route}", headers=dict(headers))
        response = agent.getresponse()
        body = json.load(response)
        if response.status >= 300:
            raise Problem(body)
        return body

    def take(self, calls, batch, sequence):
        ids = []
        try:
            with self.connect() as agent:
                for _ in range(calls):
                    ids += self.post(agent, f"next?count={batch}", sequence=sequence)["ids"]
        except Problem as problem:
            return ids, problem.describe()
        return ids, None

    def next(self, calls, batch, callers, sequence=None):
        return in_threads(callers, lambda: self.take(calls, batch, sequence))

    def lease(self, count, key):
        with self.connect() as agent:
            grant = self.post(agent, f"leases?count={count}", {"Idempotency-Key": key} if key else {})
        return {"first": str(grant["first"]), "last": str(grant["last"])}

    def change(self, *arguments):
        output = subprocess.check_output([*PROGRAM, "sequence", *arguments, *self.options, "--json"])
        self.discard()
        return json.loads(output)

    def advance(self, to):
        return {"changed": self.change("advance", self.name, to, "--yes")["changed"]}

    def retire(self):
        self.change("retire", self.name)

    def discard(self):
        with self.connect() as agent:
            self.post(agent, "discard")


serve(Driver(), Problem, Problem.describe)
