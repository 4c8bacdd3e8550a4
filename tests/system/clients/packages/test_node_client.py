"""Runs the tests of the Node client against a private build."""

import os
import shutil
import tempfile
import unittest
from pathlib import Path

import node_package
from node_package import SOURCE
from tools import MODULES, RANGE_SIZES, ROOT, TSC, run

# The files that start no node. Each class runs a part of the suite, so that it stays short.
WITHOUT_NODES = {
    f"{name}.test.mjs"
    for name in (
        "age",
        "buffer",
        "calls",
        "clock",
        "fence",
        "hedging",
        "input",
        "network",
        "reserve",
        "responses",
        "schemes",
        "sizes",
    )
}


class BuiltPackage(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        directory = tempfile.TemporaryDirectory()
        cls.addClassCleanup(directory.cleanup)
        cls.directory = Path(directory.name)
        node_package.build(cls.directory)
        shutil.copytree(SOURCE / "test", cls.directory / "test")

    def succeed(self, *command):
        run(*command, cwd=self.directory, env={**os.environ, "HIGHWATER_TEST_RANGE_SIZES": str(RANGE_SIZES)})

    def run_suite(self, names):
        self.succeed("node", "--test", *(f"test/{name}" for name in sorted(names)))


class WithNodes(BuiltPackage):
    def test_suite_passes(self):
        self.run_suite({file.name for file in SOURCE.glob("test/*.test.mjs")} - WITHOUT_NODES)


class WithTools(BuiltPackage):
    def test_suite_passes(self):
        shutil.copy(Path(__file__).with_name("node_tools.test.mjs"), self.directory / "test")
        for name in ("@sinonjs", "nock"):
            (self.directory / "node_modules" / name).symlink_to(MODULES / name)

        self.run_suite(["node_tools.test.mjs"])


class WithoutNodes(BuiltPackage):
    def test_suite_passes(self):
        self.run_suite(WITHOUT_NODES)

    def test_types_resolve_without_the_types_of_node(self):
        shutil.copy(self.directory / "test/types.mts", self.directory / "test/types.cts")
        check = [TSC, "--noEmit", "--strict", "--skipDefaultLibCheck", "--target", "es2022", "--lib", "es2022"]

        self.succeed(*check, "--module", "node16", "test/types.mts", "test/types.cts", "test/public-api.mts")
        self.succeed(*check, "--module", "esnext", "--moduleResolution", "bundler", "test/types.mts")

    def test_licenses_equal_those_of_the_repository(self):
        for name in ("LICENSE-APACHE", "LICENSE-MIT"):
            self.assertEqual((SOURCE / name).read_text(), (ROOT / name).read_text())
