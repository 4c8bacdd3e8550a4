"""Compiles a program against the types that openapi-typescript generates, and runs it with openapi-fetch."""

import shutil
from pathlib import Path

from generated import AGENT_DOCUMENT, NODE_DOCUMENT, start_agent
from nodes import DIES_WITH_TEST, Case, Node
from tools import MODULES, TSC, run


class TypeScript(Case):
    def test_program_compiles_in_strict_mode_and_runs(self):
        directory = self.directory()
        (directory / "node_modules").symlink_to(MODULES)
        shutil.copy(Path(__file__).with_name("openapi_program.mts"), directory)
        for document, types in [(NODE_DOCUMENT, "node-api.mts"), (AGENT_DOCUMENT, "agent-api.mts")]:
            output = run(MODULES / ".bin/openapi-typescript", document, "--output", types, cwd=directory)
            self.assertNotIn("⚠", output)
        options = ["--strict", "--skipLibCheck", "--module", "nodenext", "--target", "es2022", "--types", "node"]
        run(TSC, *options, "openapi_program.mts", cwd=directory)
        node = Node(self)
        arguments = [node.url, node.admin_token, start_agent(self, node)]

        output = run(*DIES_WITH_TEST, "node", "openapi_program.mjs", *arguments, cwd=directory)

        self.assertEqual(output.splitlines()[-1], "passed")
