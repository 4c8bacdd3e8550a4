"""Runs real schema tools on a converted table, with the old model and with the declaration in docs/guide/shards.md."""

import os
import shutil
import subprocess

import psycopg
from nodes import Case
from postgres import Postgres
from pages import block, span
from shard_pages import GUIDE, REFERENCE, RUNBOOKS
from shards import ListeningCluster
from tools import MODULES, ROOT, TSC, run

MARGIN = 1_000_000
STAND_IN = (ROOT / "clients/postgres/stand_in.sql").read_text()
REJECTION = "photos.id would lose its default"

PRISMA_SCHEMA = """
generator client {
  provider = "prisma-client-js"
  output   = "generated"
}
datasource db {
  provider = "postgresql"
}
model photos {
  KEY
  title String
}
"""
# The native engine of `prisma db push` is not an npm package, so this runs its WebAssembly build.
PRISMA_PUSH = """
import { readFileSync } from "node:fs";
import { PrismaPg } from "@prisma/adapter-pg";
import { bindMigrationAwareSqlAdapterFactory as bind, ColumnTypeEnum } from "@prisma/driver-adapter-utils";
import { SchemaEngine } from "@prisma/schema-engine-wasm";
import pg from "pg";

// The adapter lacks the catalog's types "char" and name, so they are reported as text.
const textTypes = { 18: 25, 19: 25, 1002: 1009, 1003: 1009 };
class Pool extends pg.Pool {
  async query(...parameters) {
    const result = await super.query(...parameters);
    for (const field of result.fields ?? []) field.dataTypeID = textTypes[field.dataTypeID] ?? field.dataTypeID;
    return result;
  }
}
// The engine needs a constraint's type as a character. From PostgreSQL 18, NOT NULL is such a constraint.
class Factory extends PrismaPg {
  async connect() {
    const connection = await super.connect();
    const queryRaw = connection.queryRaw.bind(connection);
    connection.queryRaw = async (query) => {
      const result = await queryRaw(query);
      const column = result.columnNames.indexOf("constraint_type");
      if (column >= 0) result.columnTypes[column] = ColumnTypeEnum.Character;
      return result;
    };
    return connection;
  }
}
const path = "schema.prisma";
const content = readFileSync(path, "utf8");
const adapter = bind(new Factory(new Pool({ connectionString: process.env.DATABASE_URL })));
const engine = await SchemaEngine.new({ datamodels: [[path, content]] }, () => {}, adapter);
const filters = { externalTables: [], externalEnums: [] };
console.log(await engine.schemaPush({ force: false, schema: { files: [{ path, content }] }, filters }));
process.exit();
"""
PRISMA_INSERT = """
import { PrismaPg } from "@prisma/adapter-pg";
import { PrismaClient } from "./generated/index.js";

const prisma = new PrismaClient({ adapter: new PrismaPg({ connectionString: process.env.DATABASE_URL }) });
console.log(`${(await prisma.photos.create({ data: { title: "new" } })).id}`);
await prisma.$disconnect();
"""
DRIZZLE_SCHEMA = """
import { sql } from "drizzle-orm";
import { bigint, bigserial, pgTable, text } from "drizzle-orm/pg-core";

export const photos = pgTable("photos", { KEY, title: text() });
"""
DRIZZLE_IDENTITY = 'id: bigint({ mode: "number" }).primaryKey().generatedAlwaysAsIdentity()'
DRIZZLE_INSERT = """
import { drizzle } from "drizzle-orm/node-postgres";
import { photos } from "./schema.js";

const db = drizzle(process.env.DATABASE_URL);
console.log(`${(await db.insert(photos).values({ title: "new" }).returning())[0].id}`);
await db.$client.end();
"""
TYPEORM_SCHEMA = """
import { Column, DataSource, Entity, PrimaryColumn, PrimaryGeneratedColumn } from "typeorm";

@Entity("photos")
export class Photo {
  KEY id: string;
  @Column("text") title: string;
}
export const source = await new DataSource({ type: "postgres", url: process.env.DATABASE_URL, entities: [Photo] }).initialize();
"""
TYPEORM_PUSH = """
import { source } from "./schema.js";

console.log("changes:", (await source.driver.createSchemaBuilder().log()).upQueries);
await source.synchronize();
await source.destroy();
"""
TYPEORM_INSERT = """
import { Photo, source } from "./schema.js";

console.log((await source.manager.save(source.manager.create(Photo, { title: "new" }))).id);
await source.destroy();
"""
RAILS_APPLICATION = """
require "active_record"
require "activerecord-import"
load "initializer.rb" if File.exist?("initializer.rb")
ActiveRecord::Base.establish_connection(adapter: "postgresql", host: ARGV[0], database: ARGV[1], username: "postgres")
ActiveRecord::Migration.verbose = false
class Photo < ActiveRecord::Base; end
"""


class Tool(Case):
    def setUp(self):
        self.app = self.directory()
        self.cluster = ListeningCluster(self, size=1)
        self.server = Postgres(self)

    def convert(self):
        self.cluster.convert(self.server.address())

    def create_test_database(self):
        self.server.run("CREATE DATABASE test")
        with self.server.connect(database="test") as connection:
            connection.execute(STAND_IN)


class NodeTool(Tool):
    """A subclass defines `push`, which applies a model with a given key, and `insert`. Both return the tool's output."""

    def setUp(self):
        super().setUp()
        self.database = "postgres"
        (self.app / "package.json").write_text('{"type": "module"}')
        (self.app / "node_modules").symlink_to(MODULES)

    def url(self):
        return f"postgresql://postgres@localhost:5432/{self.database}?host={self.server.host}"

    def output(self, *command, **variables):
        """Ignores the exit code, which is 0 after a failed `drizzle-kit push`."""
        variables.update(PATH=os.environ["PATH"], HOME=self.app, DATABASE_URL=self.url())
        streams = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        return subprocess.run(command, cwd=self.app, env=variables, text=True, **streams).stdout

    def node(self, program, *options):
        (self.app / "program.js").write_text(program)
        return self.output("node", *options, "program.js")

    def assert_needs_declaration(self, old, declared, no_drift, rejection=REJECTION):
        created = self.push(old)
        self.assertEqual(self.server.run("SELECT to_regclass('photos')"), [("photos",)], created)
        self.convert()

        self.assertIn(rejection, self.push(old))
        # Prisma leaves this sequence behind, and `check` asks to drop it.
        self.server.run("DROP SEQUENCE IF EXISTS photos_id_seq")
        self.cluster.postgres("check", self.server.address())

        self.assertIn(no_drift, self.push(declared))
        id = int(self.insert())
        self.assertEqual(self.server.run("SELECT id FROM photos"), [(id,)])
        self.assertGreater(id, MARGIN)

        self.create_test_database()
        self.database = "test"
        self.push(declared)
        self.assertEqual(self.insert(), "1\n")

    def assert_new_table_counts_in_the_band(self, key, no_drift):
        self.server.run("CREATE DATABASE other")
        self.cluster.convert(self.server.address(), self.server.address(database="other"))

        self.push(key)

        self.assertEqual([(int(self.insert()),)], self.server.run("SELECT highwater.band() + 1"))
        self.assertIn(no_drift, self.push(key))


class Prisma(NodeTool):
    def push(self, key):
        (self.app / "schema.prisma").write_text(PRISMA_SCHEMA.replace("KEY", key))
        return self.node(PRISMA_PUSH, "--experimental-wasm-modules")

    def insert(self):
        # `generate` does not use the schema engine, but downloads it unless this variable names a file.
        offline = {"PRISMA_SCHEMA_ENGINE_BINARY": shutil.which("false"), "CHECKPOINT_DISABLE": "1"}
        self.assertIn("Generated", self.output(MODULES / ".bin/prisma", "generate", **offline))
        return self.node(PRISMA_INSERT)

    def test_autoincrement_needs_the_declaration(self):
        self.assert_needs_declaration(
            "id BigInt @id @default(autoincrement())", span(GUIDE, "id BigInt"), "executedSteps: 0"
        )

    def test_new_table_counts_in_the_band(self):
        self.assert_new_table_counts_in_the_band("id BigInt @id @default(autoincrement())", "executedSteps: 0")


class Drizzle(NodeTool):
    def push(self, key):
        (self.app / "schema.js").write_text(DRIZZLE_SCHEMA.replace("KEY", key))
        options = ["--dialect", "postgresql", "--schema", "schema.js", "--url", self.url(), "--verbose"]
        return self.output(MODULES / ".bin/drizzle-kit", "push", *options)

    def insert(self):
        return self.node(DRIZZLE_INSERT)

    def test_identity_needs_the_declaration(self):
        self.assert_needs_declaration(DRIZZLE_IDENTITY, span(GUIDE, "id: bigint"), "No changes detected")

    def test_serial_needs_the_declaration(self):
        old = 'id: bigserial({ mode: "number" }).primaryKey()'
        # The tool's first statement is invalid, so it does not reach the guard.
        self.assert_needs_declaration(
            old, span(GUIDE, "id: bigint"), "No changes detected", span(REFERENCE, 'type "bigserial"')
        )

    def test_new_table_counts_in_the_band(self):
        self.assert_new_table_counts_in_the_band(DRIZZLE_IDENTITY, "No changes detected")

    def generate(self, key):
        (self.app / "schema.js").write_text(DRIZZLE_SCHEMA.replace("KEY", key))
        self.output(MODULES / ".bin/drizzle-kit", "generate", "--dialect", "postgresql", "--schema", "schema.js")
        return max(self.app.glob("drizzle/*.sql")).read_text()

    def test_edited_migration_runs_on_a_shard_and_on_a_development_database(self):
        first = self.generate(DRIZZLE_IDENTITY)
        generated = self.generate(span(GUIDE, "id: bigint"))
        edited = STAND_IN + block(RUNBOOKS, "Migration files")
        self.server.run(first)
        self.convert()

        self.assertRaisesRegex(psycopg.Error, "not an identity column", self.server.run, generated)
        self.server.run(edited)
        self.assertGreater(int(self.insert()), MARGIN)

        for database, table in [("identity", first), ("serial", "CREATE TABLE photos (id bigserial, title text)")]:
            self.database = database
            self.server.run(f"CREATE DATABASE {self.database}")
            with self.server.connect(database=self.database) as connection:
                connection.execute(f"{table}; INSERT INTO photos DEFAULT VALUES; {edited}")
            self.cluster.postgres("detach", self.server.address(database=self.database), "--yes")
            self.assertEqual(self.insert(), "2\n")


class TypeOrm(NodeTool):
    def push(self, key):
        (self.app / "schema.ts").write_text(TYPEORM_SCHEMA.replace("KEY", key))
        options = ["--noCheck", "--noResolve", "--experimentalDecorators", "--target", "es2022", "--module", "es2022"]
        run(TSC, *options, "schema.ts", cwd=self.app)
        return self.node(TYPEORM_PUSH)

    def insert(self):
        return self.node(TYPEORM_INSERT)

    def test_serial_needs_the_declaration(self):
        old = '@PrimaryGeneratedColumn({ type: "bigint" })'
        self.assert_needs_declaration(old, span(GUIDE, "@PrimaryColumn"), "changes: []")

    def test_identity_needs_the_declaration(self):
        old = '@PrimaryGeneratedColumn("identity", { type: "bigint" })'
        self.assert_needs_declaration(old, span(GUIDE, "@PrimaryColumn"), "changes: []")

    def test_new_table_counts_in_the_band(self):
        self.assert_new_table_counts_in_the_band('@PrimaryGeneratedColumn({ type: "bigint" })', "changes: []")


class Rails(Tool):
    def setUp(self):
        super().setUp()
        self.ruby("ActiveRecord::Schema.define { create_table(:photos) { |t| t.text :title } }")

    def ruby(self, code, database="postgres"):
        return run("ruby", "-W0", "-e", RAILS_APPLICATION + code, self.server.host, database, cwd=self.app)

    def test_schema_of_a_shard_loads_after_the_stand_in(self):
        self.convert()
        schema = self.ruby("ActiveRecord::SchemaDumper.dump")
        self.assertIn("highwater.next_id", schema)
        self.assertIn('enable_extension "dblink"', schema)

        self.create_test_database()

        self.assertEqual(self.ruby(f"{schema}\nputs Photo.create!.id", "test"), "1\n")
