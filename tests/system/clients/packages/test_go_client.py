"""Runs the tests of the Go client, and modules that use it. HIGHWATER_TEST_PYTHON_KILLS sets the number of kills."""

import json
import os
import re
import shutil
import subprocess
from collections import defaultdict
from pathlib import Path

from cluster import Cluster
from nodes import DIES_WITH_TEST, PATIENCE, Case, wait_until
from tools import INSTALLED_MANUAL, ROOT, TOOLS, run

SOURCE = ROOT / "clients/go"
APP = Path(__file__).resolve().parent / "apps/go_app.go"
ENVIRONMENT = {**os.environ, "GOCACHE": str(TOOLS / "go-cache"), "GOFLAGS": "-buildvcs=false", "GOPROXY": "off"}
# Without a module cache, Go takes every directory for a part of it, and never notices a new or deleted file.
ENVIRONMENT["GOMODCACHE"] = str(TOOLS / "go-modules")
KILLS = int(os.environ.get("HIGHWATER_TEST_PYTHON_KILLS", "2"))
WORKERS = 3
GOROUTINES = 4
# A float64 would round every other id from here on.
FIRST = 2**53 + 1


def readme_block(language):
    (block,) = re.findall(rf"```{language}\n(.*?)```", (SOURCE / "README.md").read_text(), re.DOTALL)
    return block


def build(directory, source):
    """Builds a module that installs the client as the README describes, and returns its binary."""
    (directory / "main.go").write_text(source)
    install = readme_block("sh").replace("/path/to/highwater", '"$CLONE"')
    script = f"go mod init app\n{install}go build -o app"
    run("sh", "-ec", script, cwd=directory, env={**ENVIRONMENT, "CLONE": str(ROOT)})
    return directory / "app"


def publish(directory: Path) -> dict[str, str]:
    """Commits the client to a new repository. Returns an environment in which the guide's URL leads to it."""
    repository = directory / "team/highwater.git"
    config = directory / "gitconfig"
    shutil.copytree(SOURCE, repository / "clients/go")
    config.write_text(
        f'[url "{directory.as_uri()}/"]\ninsteadOf = https://git.example.com/\n'
        '[protocol]\nallow = never\n[protocol "file"]\nallow = always\n'
        "[user]\nname = Test\nemail = test@example.com\n"
    )
    environment = {**ENVIRONMENT, "GIT_CONFIG_GLOBAL": str(config), "GOMODCACHE": str(directory / "modules")}
    environment["GOFLAGS"] += " -modcacherw"
    run("sh", "-ec", "git init -b main; git add .; git commit -m 'Add the client'", cwd=repository, env=environment)
    return environment


class Buffer(Case):
    def test_concurrent_takes_and_discards_pass_under_the_race_detector(self):
        written = re.findall(
            r"^func (Test(?:Concurrent|Discard)\w+)", (SOURCE / "sequence_test.go").read_text(), re.MULTILINE
        )
        self.assertIn("TestConcurrentDiscardsRepeatNoID", written)

        command = ["go", "test", "-race", "-vet=off", "-count=1", "-timeout=3m", "-v", "-run=^Test(Concurrent|Discard)"]
        output = run(*command, cwd=SOURCE, env=ENVIRONMENT)

        self.assertLessEqual(set(written), set(re.findall(r"--- PASS: (\w+)", output)))


class Package(Case):
    def test_suite_passes_under_the_race_detector(self):
        program = os.path.abspath(os.environ["HIGHWATER_TEST_PROGRAM"])
        environment = {**ENVIRONMENT, "HIGHWATER_TEST_PROGRAM": program}
        run("go", "test", "-race", "-tags=nodes", "-count=1", "-timeout=3m", cwd=SOURCE, env=environment)

    def test_readme_example_installed_from_a_git_url_prints_its_comments(self) -> None:
        cluster = Cluster(self, size=1)
        cluster.cli("sequence", "create", "photos")
        example = readme_block("go").replace("http://127.0.0.1:7101", cluster.urls[0])
        app = self.directory()
        (app / "main.go").write_text(example)
        (install,) = re.findall(r"```sh\n(.*?)```", (ROOT / "docs/guide/go.md").read_text(), re.DOTALL)

        run("sh", "-ec", f"go mod init app\n{install}go build -o app", cwd=app, env=publish(self.directory()))

        self.assertEqual(run(app / "app").splitlines(), re.findall(r" // (.*)", example))
        self.assertRegex((app / "go.mod").read_text(), r"clients/go v0\.0\.0-\d+-[0-9a-f]+")

    def test_version_and_licenses_equal_those_of_the_repository(self):
        version = run(os.environ["HIGHWATER_TEST_PROGRAM"], "--version").split()[1]
        self.assertIn(f'const Version = "{version}"', (SOURCE / "client.go").read_text())
        for name in ("LICENSE-APACHE", "LICENSE-MIT"):
            self.assertEqual((SOURCE / name).read_text(), (ROOT / name).read_text())

    def test_readme_locates_the_manual(self):
        self.assertIn(INSTALLED_MANUAL, (SOURCE / "README.md").read_text())


class Worker:
    """A process of the application, which the case's cleanup kills."""

    def __init__(self, case, binary, urls):
        directory = case.directory()
        self.output = directory / "output"
        self.log = directory / "log"
        environment = {**os.environ, "HIGHWATER_URL": ",".join(urls)}
        with self.output.open("w") as output, self.log.open("w") as log:
            pipes = {"stdin": subprocess.PIPE, "stdout": output, "stderr": log}
            self.process = subprocess.Popen([*DIES_WITH_TEST, binary], env=environment, **pipes)
        case.addCleanup(self.process.stdin.close)
        case.addCleanup(self.process.wait)
        case.addCleanup(self.process.kill)

    def ids(self):
        """Returns the ids so far, as one list per goroutine."""
        ids = defaultdict(list)
        for goroutine, value in re.findall(r"(\d+) (\d+)\n", self.output.read_text()):
            ids[goroutine].append(int(value))
        return list(ids.values())

    def wait_until_every_goroutine_passes(self, mark):
        def passed():
            assert self.process.poll() is None, self.log.read_text()
            return sum(ids[-1] > mark for ids in self.ids()) == GOROUTINES

        wait_until(passed)

    def stop(self):
        self.process.communicate(timeout=PATIENCE)
        assert self.process.returncode == 0, self.log.read_text()


class Application(Case):
    def test_leader_kills_cause_no_error_and_no_repeat(self):
        binary = build(self.directory(), APP.read_text())
        cluster = Cluster(self)
        cluster.cli("sequence", "create", "photos", "--start", FIRST, "--column", "bigint")
        workers = [Worker(self, binary, cluster.urls) for _ in range(WORKERS)]

        for worker in workers:
            worker.wait_until_every_goroutine_passes(0)
        for _ in range(KILLS):
            cluster.kill_leader()
            mark = int(json.loads(cluster.cli("sequence", "show", "photos", "--json"))["high"])
            for worker in workers:
                worker.wait_until_every_goroutine_passes(mark)
        for worker in workers:
            worker.stop()

        by_goroutine = [ids for worker in workers for ids in worker.ids()]
        everything = [value for ids in by_goroutine for value in ids]
        self.assertEqual(len(set(everything)), len(everything), "an id was repeated")
        self.assertEqual(min(everything), FIRST)
        for ids in by_goroutine:
            self.assertEqual(ids, sorted(ids))
