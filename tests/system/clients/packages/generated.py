"""Shared setup for the tests of clients that are generated from the OpenAPI documents."""

import subprocess

from nodes import PROGRAM
from tools import ROOT

NODE_DOCUMENT = ROOT / "docs/openapi.json"
AGENT_DOCUMENT = ROOT / "docs/agent-openapi.json"


def start_agent(case, node):
    """Starts an agent for a `Node`, and returns its URL."""
    command = ["agent", "--listen", "127.0.0.1:0", "--timeout", "40s", "--url", node.url]
    agent = subprocess.Popen([*PROGRAM, *command, "--token-file", node.admin_token], stdout=subprocess.PIPE, text=True)
    case.addCleanup(agent.communicate)
    case.addCleanup(agent.kill)
    return agent.stdout.readline().strip()
