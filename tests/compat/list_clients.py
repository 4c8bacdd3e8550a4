"""Lists the public names and signatures of the Python and Java clients."""

from __future__ import annotations

import dataclasses
import importlib
import inspect
import os
import re
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any
from unittest import mock

from harness import Facts, items

SPECIAL_METHODS = [f"__{name}__" for name in ("init", "enter", "exit", "aenter", "aexit", "iter", "aiter", "len")]
# The adapters import these modules. Their own names and signatures can be listed without the frameworks.
FRAMEWORK_MODULES = """
django; django.conf; django.core; django.core.exceptions; django.core.signals; django.db; django.db.models.signals
django.dispatch; django.utils.asyncio; django.utils.hashable; sqlalchemy; sqlalchemy.engine.default; sqlalchemy.exc
sqlalchemy.sql; sqlalchemy.sql.expression; sqlalchemy.util
"""
# The environment variables of the Python client, each with the nodes for which the client reads it.
VARIABLES = [
    ("HIGHWATER_URL", None),
    ("HIGHWATER_TOKEN_FILE", None),
    ("HIGHWATER_CA_CERT", "https://x:1"),
    ("HIGHWATER_CLUSTER_ID", None),
    ("HIGHWATER_RESERVE", None),
]


def signature(subject: str, function: Any) -> Facts:
    parameters = inspect.signature(function).parameters.values()
    named = [item for item in parameters if item.kind not in (item.VAR_POSITIONAL, item.VAR_KEYWORD)]
    yield f"{subject} requires {[item.name for item in named if item.default is item.empty]}"
    for position, item in enumerate(parameters):
        if item.kind is item.VAR_KEYWORD:
            yield f"{subject} takes any keyword"
        elif item in named:
            place = "keyword" if item.kind is item.KEYWORD_ONLY else f"{item.kind.description} {position}"
            yield f"{subject} {place} {item.name}" + ("" if item.default is item.empty else f"={item.default!r}")


def python_class(subject: str, cls: type) -> Facts:
    yield from (f"{subject} is a {base.__name__}" for base in cls.__mro__[1:-1] if not base.__name__.startswith("_"))
    if dataclasses.is_dataclass(cls):
        yield from (f"{subject}.{field.name}" for field in dataclasses.fields(cls))
    if issubclass(cls, dict):
        yield from (f"{subject} key {key}" for key in cls.__annotations__)
    for name, member in inspect.getmembers(cls):
        if name.startswith("_") and name not in SPECIAL_METHODS or name in ("add_note", "args", "with_traceback"):
            continue
        if inspect.isfunction(member):
            yield from signature(f"{subject}.{name}()", member)
        else:
            yield f"{subject}.{name}" + (f" = {member}" if isinstance(member, str) else "")


def python_submodules() -> Facts:
    frameworks = {name: mock.MagicMock() for name in items(FRAMEWORK_MODULES)}
    frameworks["django.db"].models.BigIntegerField = type("BigIntegerField", (), {"non_db_attrs": ()})
    with mock.patch.dict(sys.modules, frameworks):
        for submodule in ("aio", "testing", "django", "sqlalchemy"):
            module = importlib.import_module(f"highwater.{submodule}")
            for name in module.__all__:
                subject, value = f"python {submodule}.{name}", getattr(module, name)
                yield subject
                yield from python_class(subject, value) if inspect.isclass(value) else signature(f"{subject}()", value)
        yield from (f"python django setting {key}" for key in sys.modules["highwater.django"]._TYPES)


def python_client(directory: Path) -> Facts:
    sys.path.insert(0, str(directory))
    module = importlib.import_module("highwater")
    for name, value in vars(module).items():
        if name.startswith("_"):
            continue
        if name.isupper():
            yield f"python {name}"
        elif inspect.isclass(value) and value.__module__.partition(".")[0] == module.__name__:
            yield from python_class(f"python {name}", value)
    yield from python_submodules()
    # Constructing a client or a sequence opens no connection.
    with mock.patch.dict(os.environ, clear=True):
        client = module.Client()
        for instance in (client, client.sequence("p"), module.HighwaterError("text")):
            yield from (f"python {type(instance).__name__}.{name}" for name in vars(instance) if not name.startswith("_"))
        aio, fake = module.aio.Client(), module.testing.FakeCluster()
        for submodule, instance in [("aio", aio), ("aio", aio.sequence("p")), ("testing", fake)]:
            yield from (
                f"python {submodule}.{type(instance).__name__}.{name}" for name in vars(instance) if not name.startswith("_")
            )
        for variable, nodes in VARIABLES:
            try:
                with mock.patch.dict(os.environ, {variable: "/missing"}):
                    module.Client(nodes)
            except (OSError, ValueError):
                yield f"python Client reads {variable}"


def java_client(directory: Path) -> Facts:
    """Lists each public class, its supertypes, and its public members as javap prints them."""
    quick = ["-J-XX:TieredStopAtLevel=1", "-J-XX:+UseSerialGC"]
    with tempfile.TemporaryDirectory() as classes:
        subprocess.run(["javac", *quick, "-d", classes, *directory.glob("src/main/**/*.java")], check=True)
        text = subprocess.check_output(
            ["javap", *quick, "-protected", "-constants", *Path(classes).rglob("*.class")], text=True
        )
    # Callers do not depend on these modifiers.
    text = re.sub(r"\b(final|synchronized) ", "", text)
    public = re.findall(r"^public .*?(class|interface) (\S+) (.*)\{\n((?:  .*\n)*)", text, re.MULTILINE)
    names = {name for _, name, _, _ in public}
    for kind, name, supertypes, members in public:
        if name.partition("$")[0] not in names:  # A program cannot name a class inside one that is not public.
            continue
        yield f"java {name}: {kind}"
        yield from (f"java {name} is a {supertype}" for supertype in re.findall(r"\w+\.[^\s,]+", supertypes))
        yield from (f"java {name}: {member}" for member in items(members))
