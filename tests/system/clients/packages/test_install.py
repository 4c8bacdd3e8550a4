"""Builds the client packages, installs them outside the checkout and leases ids with them.

No test uses a package registry. The build tools come from target/tools.
"""

import json
import os
import re
import shutil
import subprocess
import sys
import tarfile
import zipfile
from pathlib import Path

import flit_core
from cluster import Cluster
from nodes import PATIENCE, Case
from tools import INSTALLED_MANUAL, MODULES, ROOT, TSC

VERSION = re.search(r'^version = "(.+)"', (ROOT / "Cargo.toml").read_text(), re.MULTILINE)[1]
LICENSES = ["LICENSE-APACHE", "LICENSE-MIT"]

# Under --strict, mypy reports the ignore comment as unused if the package's types are missing.
PYTHON_PROGRAM = f"""
import asyncio
import importlib.metadata

import highwater
import highwater.aio
import highwater.testing

def misuse(sequence: highwater.Sequence) -> str:
    return sequence.next_id()  # type: ignore[return-value]

async def next_id() -> int:
    async with highwater.aio.Client(deadline={PATIENCE}) as client:
        return await client.sequence("photos").next_id()

client = highwater.Client(deadline={PATIENCE})
client.create_sequence("photos")
ids: list[int] = client.sequence("photos").next_ids(3)
print(ids, asyncio.run(next_id()))
print(highwater.__version__, [(each.name, each.version) for each in importlib.metadata.distributions()])
"""

# tsc compiles this to `import` in an .mts file and to `require` in a .cts file. It reports the @ts-expect-error
# comment as unused if the package's types are missing.
TYPESCRIPT_PROGRAM = """
import { Client, Refused, type Sequence } from "highwater-client";
import { FakeCluster } from "highwater-client/testing";

declare const console: { log(...values: unknown[]): void };

// @ts-expect-error
export const misuse = (sequence: Sequence): Promise<number> => sequence.nextId();

async function main(client: Client): Promise<void> {
  await client.createSequence("photos");
  const ids: bigint[] = await client.sequence("photos").nextIds(3);
  const isRefused = await client.lease("fotos", 1).catch((error: unknown) => error instanceof Refused);
  console.log(ids.join(), isRefused, new FakeCluster().client() instanceof Client);
  await client.close();
}

void main(new Client(undefined, { deadlineMs: DEADLINE }));
""".replace("DEADLINE", f"{PATIENCE * 1000:.0f}")


class Installation(Case):
    """Provides an empty application directory, and an environment without the test's variables or user settings."""

    def setUp(self):
        self.home = self.directory()
        self.app = self.home / "app"
        self.app.mkdir()

    def command(self, *arguments, cwd=None, **variables):
        environment = {"PATH": os.environ["PATH"], "HOME": self.home, **variables}
        done = subprocess.run(arguments, cwd=cwd or self.app, env=environment, capture_output=True, text=True)
        self.assertEqual(done.returncode, 0, f"{arguments}\n{done.stdout}{done.stderr}")
        return done.stdout

    def copy_client(self, language):
        """Copies a client's working files, without build output, into a clone that has nothing else."""
        built = shutil.ignore_patterns("dist", "node_modules", "*.tgz", "__pycache__")
        return shutil.copytree(ROOT / "clients" / language, self.home / "clone" / "clients" / language, ignore=built)

    def assert_has_licenses(self, directory):
        for name in LICENSES:
            self.assertEqual((directory / name).read_text(), (ROOT / name).read_text())


class Python(Installation):
    def setUp(self):
        super().setUp()
        self.source = self.copy_client("python")
        self.command(sys.executable, "-m", "venv", "--without-pip", self.home / "venv")
        self.python = self.home / "venv" / "bin" / "python"
        (self.app / "app.py").write_text(PYTHON_PROGRAM)

    def pip_install(self, *arguments, **variables):
        pip = [sys.executable, "-m", "pip", "--python", self.python, "--disable-pip-version-check"]
        self.command(*pip, "install", "--no-index", "--no-compile", *arguments, **variables)

    def assert_installed_alone_and_leases(self):
        [packages] = self.home.glob("venv/lib/*/site-packages")
        metadata = f"highwater_client-{VERSION}.dist-info"
        self.assertEqual(sorted(os.listdir(packages)), ["highwater", metadata])
        self.assertEqual(sorted(os.listdir(packages / "highwater")), sorted(os.listdir(self.source / "highwater")))
        self.assertTrue((packages / "highwater" / "py.typed").exists())
        self.assert_has_licenses(packages / metadata / "licenses")
        self.assertIn(INSTALLED_MANUAL, (packages / metadata / "METADATA").read_text())

        printed = self.command(self.python, "app.py", HIGHWATER_URL=Cluster(self, size=1).urls[0])

        self.assertEqual(printed, f"[1, 2, 3] 101\n{VERSION} [('highwater-client', '{VERSION}')]\n")

    def test_wheel_built_from_the_sdist_leases_ids_and_has_types(self):
        self.command(sys.executable, "-m", "build", "--no-isolation", "--outdir", self.home, self.source)
        wheel = self.home / f"highwater_client-{VERSION}-py3-none-any.whl"
        with zipfile.ZipFile(wheel) as built, tarfile.open(self.home / f"highwater_client-{VERSION}.tar.gz") as sdist:
            names = built.namelist() + sdist.getnames()
        self.assertEqual([name for name in names if Path(name).name.startswith("test_")], [])

        self.pip_install(wheel)

        self.assert_installed_alone_and_leases()
        self.command(sys.executable, "-m", "mypy", "--strict", "--python-executable", self.python, "app.py")

    def test_package_installed_from_a_git_url_leases_ids(self):
        clone = self.home / "clone"
        shutil.copy(ROOT / ".gitignore", clone)
        author = ["-c", "user.name=Test", "-c", "user.email=test@example.com"]
        for arguments in (["init"], ["add", "."], ["commit", "--message", "Add the client"]):
            self.command("git", *author, *arguments, cwd=clone)
        # Build isolation would download the backend.
        backend = self.home / "backend"
        shutil.copytree(Path(flit_core.__file__).parent, backend / "flit_core")

        url = f"git+{clone.as_uri()}#subdirectory=clients/python"
        self.pip_install("--no-build-isolation", url, PYTHONPATH=backend)

        self.assert_installed_alone_and_leases()


class Npm(Installation):
    def npm(self, *arguments, cwd=None):
        return self.command("npm", "--offline", "--no-audit", "--no-update-notifier", *arguments, cwd=cwd)

    def test_tarball_leases_ids_from_esm_and_commonjs_and_has_types(self):
        source = self.copy_client("node")
        (source / "node_modules").symlink_to(MODULES)
        self.npm("pack", "--pack-destination", self.home, cwd=source)
        (self.app / "package.json").write_text("{}")

        self.npm("install", self.home / f"highwater-client-{VERSION}.tgz")

        package = self.app / "node_modules" / "highwater-client"
        self.assertEqual(list(self.app.glob("node_modules/[!.]*")), [package])
        manifest = json.loads((package / "package.json").read_text())
        self.assertEqual([key for key in manifest if key.lower().endswith("dependencies")], ["devDependencies"])
        self.assertEqual(sorted(os.listdir(package)), [*LICENSES, "README.md", "dist", "package.json"])
        self.assertEqual(list(package.rglob("*.test.*")), [])
        self.assert_has_licenses(package)
        self.assertIn(INSTALLED_MANUAL, (package / "README.md").read_text())

        for name in ("app.mts", "app.cts"):
            (self.app / name).write_text(TYPESCRIPT_PROGRAM)
        # The application has no @types/node, and the compiler also checks the package's declarations.
        options = ["--strict", "--module", "node16", "--lib", "es2022", "--skipDefaultLibCheck"]
        self.command(TSC, *options, "app.mts", "app.cts")
        url = Cluster(self, size=1).urls[0]
        self.assertEqual(self.command("node", "app.mjs", HIGHWATER_URL=url), "1,2,3 true true\n")
        self.assertEqual(self.command("node", "app.cjs", HIGHWATER_URL=url), "101,102,103 true true\n")


class NpmFolder(Installation):
    def test_folder_is_built_if_it_has_the_compiler_and_otherwise_names_the_fix(self):
        source = self.copy_client("node")
        (self.app / "package.json").write_text("{}")
        install = ["npm", "--offline", "--no-audit", "--no-update-notifier", "install", source]
        with self.assertRaisesRegex(AssertionError, "is not built: run `npm install --include=dev` in .*/clients/node"):
            self.command(*install)
        (source / "node_modules").symlink_to(MODULES)

        self.command(*install)

        program = 'new (require("highwater-client/testing").FakeCluster)().client().createSequence("photos")'
        self.assertEqual(self.command("node", "-e", f"{program}.then((made) => console.log(made.next))"), "1n\n")
