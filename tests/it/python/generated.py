"""Shared setup for the tests of clients that are generated from the OpenAPI documents."""

import subprocess
from pathlib import Path

from nodes import PROGRAM

ROOT = Path(__file__).resolve().parents[3]
TOOLS = ROOT / "target/tools"
NODE_DOCUMENT = ROOT / "docs/openapi.json"
AGENT_DOCUMENT = ROOT / "docs/agent-openapi.json"


def run(*command, **options):
    """Runs a command that must succeed, and returns its standard output and error."""
    done = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, **options)
    assert done.returncode == 0, done.stdout
    return done.stdout


def start_agent(case, node):
    """Starts an agent for a `Node`, and returns its URL."""
    command = ["agent", "--listen", "127.0.0.1:0", "--timeout", "40s", "--url", node.url]
    agent = subprocess.Popen([*PROGRAM, *command, "--token-file", node.admin_token], stdout=subprocess.PIPE, text=True)
    case.addCleanup(agent.communicate)
    case.addCleanup(agent.kill)
    return agent.stdout.readline().strip()
