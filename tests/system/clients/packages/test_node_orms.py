"""Runs the ORM examples of the Node client on PostgreSQL, and checks the ids that they store."""

import os
import re
import shutil

import node_package
from cluster import Cluster
from nodes import PATIENCE, Case
from postgres import Postgres
from tools import MODULES, ROOT, TSC, run

EXAMPLES = node_package.SOURCE / "examples"
START = 2**53 + 1
TITLES = ["cover", *(f"page-{page}" for page in range(500)), "back"]


class Example(Case):
    def setUp(self):
        self.app = self.directory()
        shutil.copytree(EXAMPLES, self.app, dirs_exist_ok=True)
        (self.app / "package.json").write_text('{"type": "module"}')
        modules = node_package.build(self.app).parent
        for name in ("@prisma", "drizzle-orm", "typeorm"):
            (modules / name).symlink_to(MODULES / name)

    def assert_stores_leased_ids(self, name, *sources):
        options = ["--noCheck", "--noResolve", "--experimentalDecorators", "--target", "es2022", "--module", "es2022"]
        run(TSC, *options, f"{name}.ts", *sources, cwd=self.app)
        # The example's client gets a deadline that suits a busy machine.
        program = self.app / f"{name}.js"
        patient = f"new Client(undefined, {{ deadlineMs: {PATIENCE * 1000:.0f} }})"
        program.write_text(program.read_text().replace("new Client()", patient))
        cluster = Cluster(self, size=1)
        postgres = Postgres(self)
        cluster.cli("sequence", "create", "photos", "--start", START, "--max-value", 2**63 - 1, "--increment", 2)
        postgres.run((EXAMPLES / "schema.sql").read_text())
        database = f"postgresql://postgres@localhost:5432/postgres?host={postgres.host}"

        printed = run("node", program, env={**os.environ, "HIGHWATER_URL": cluster.urls[0], "DATABASE_URL": database})

        stored = dict(postgres.run("SELECT title, id FROM photo"))
        # Every id is odd, so a rounded one differs. The upsert of the existing row leaves a gap of one id.
        self.assertEqual(stored, dict(zip(TITLES, (START + 2 * step for step in (*range(501), 502)), strict=True)))
        self.assertEqual(printed.splitlines(), [f"{title} {stored[title]}" for title in (*TITLES[:-1], "cover", "back")])
        self.assertEqual(postgres.run("SELECT title FROM photo WHERE views = 1 ORDER BY id"), [("cover",), ("back",)])


class Prisma(Example):
    def test_example_stores_leased_ids(self):
        # `generate` does not use the schema engine, but downloads it unless this variable names a file.
        offline = {"PRISMA_SCHEMA_ENGINE_BINARY": shutil.which("false"), "CHECKPOINT_DISABLE": "1", "HOME": self.app}
        (self.app / "tsconfig.json").write_text('{"compilerOptions": {"module": "node16"}}')
        run(MODULES / ".bin/prisma", "generate", cwd=self.app, env={**os.environ, **offline})

        self.assert_stores_leased_ids("prisma", *self.app.glob("generated/**/*.ts"))


class Drizzle(Example):
    def test_example_stores_leased_ids(self):
        self.assert_stores_leased_ids("drizzle")


class TypeOrm(Example):
    def test_example_stores_leased_ids(self):
        self.assert_stores_leased_ids("typeorm")


class Page(Case):
    def test_excerpts_are_lines_of_the_examples(self):
        page = (ROOT / "docs/guide/node.md").read_text()
        excerpts = re.findall(r"^```(?:ts|prisma)\n(.*?)^```", page, re.MULTILINE | re.DOTALL)
        lines = {line.strip() for file in EXAMPLES.iterdir() for line in file.read_text().splitlines()}

        self.assertEqual(len(excerpts), 4)
        self.assertEqual({line.strip() for excerpt in excerpts for line in excerpt.splitlines()} - lines, set())
