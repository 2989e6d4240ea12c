"""Lists the public APIs of the installed Python client and of the wheel braid-server, one fact a line.

A later release must keep every fact.
"""

import ast
import importlib
import inspect
import re
import sys
import textwrap
from collections.abc import Callable, Iterator
from pathlib import Path

import braid

REQUIRED = " is required"


def listing(sources: Path) -> set[str]:
    """It takes the wheel's package from the checkout `sources`, because building the wheel needs the programs."""
    wheel = sources / "packaging/wheel/src"
    sys.path.append(str(wheel))
    lines = {*spark_facts(Path(braid.__file__).with_name("spark")), *fixture_facts(wheel / "braid_server")}
    for module in map(importlib.import_module, ["braid", "braid.kinesis", "braid_server"]):
        for name in module.__all__:
            lines.update(facts(f"{module.__name__}.{name}", getattr(module, name)))
    return lines


def breaking_changes(released: set[str], now: set[str]) -> list[str]:
    """The facts that are gone, and the arguments that a released function has begun to require."""
    gone = [f"gone: {line}" for line in released - now if not line.endswith(REQUIRED)]
    required = [line for line in now - released if line.endswith(REQUIRED) and line.split("(")[0] in released]
    return sorted(gone + required)


def facts(path: str, value: object) -> Iterator[str]:
    yield path
    if inspect.isclass(value):
        yield from class_facts(path, value)
    elif callable(value):
        yield f"{path} is {'async' if inspect.iscoroutinefunction(value) else 'blocking'}"
        yield from argument_facts(path, value)


def class_facts(path: str, cls: type) -> Iterator[str]:
    for base in cls.__mro__[1:]:
        if base.__name__ in braid.__all__ or issubclass(base, Exception):
            yield f"{path} extends {base.__name__}"
    own = [base for base in cls.__mro__ if base.__module__.startswith(("braid.", "braid_server."))]
    for base in own:
        yield from (f"{path}.{name}" for name in attributes(base))
    for name in {name for base in own for name in vars(base)}:
        if not name.startswith("_"):
            yield from facts(f"{path}.{name}", getattr(cls, name))
        elif re.fullmatch(r"__(a?(enter|exit|iter|next)|await|len|getitem)__", name):
            yield f"{path}.{name}"
    # Users get all other objects from these, or from a function.
    is_made_by_users = path.startswith("braid.") and cls.__name__.endswith(("Client", "Error", "Limits"))
    if is_made_by_users or path == "braid_server.Node":
        yield from argument_facts(path, cls)


def attributes(cls: type) -> Iterator[str]:
    """Its fields, and what its methods assign to `self`."""
    source = textwrap.dedent(inspect.getsource(cls))
    assigned = [
        node.attr
        for node in ast.walk(ast.parse(source))
        if isinstance(node, ast.Attribute) and isinstance(node.ctx, ast.Store) and ast.unparse(node.value) == "self"
    ]
    yield from (name for name in [*getattr(cls, "__annotations__", ()), *assigned] if not name.startswith("_"))


def argument_facts(path: str, function: Callable[..., object]) -> Iterator[str]:
    arguments = [argument for argument in inspect.signature(function).parameters.values() if argument.name != "self"]
    for position, argument in enumerate(arguments):
        if argument.kind in (argument.VAR_POSITIONAL, argument.VAR_KEYWORD):
            yield f"{path}(*) takes {argument.kind.description} arguments"
            continue
        if argument.kind != argument.KEYWORD_ONLY:
            yield f"{path}({argument.name}) is at position {position}"
        if argument.kind != argument.POSITIONAL_ONLY:
            yield f"{path}({argument.name}) is a keyword"
        if argument.default is argument.empty:
            yield f"{path}({argument.name}){REQUIRED}"


def spark_facts(package: Path) -> Iterator[str]:
    """From the source, because importing it needs Spark."""
    source = "".join(file.read_text() for file in package.glob("*.py"))
    exported = re.findall(r"__all__ = (\[[^]]*\])", source)
    yield from (f"braid.spark.{name}" for names in exported for name in ast.literal_eval(names))
    options = re.findall(r'\.(?:text|count|flag|position)\("(\w+)"', source)
    yield from (f"braid.spark has the option {name}" for name in options)


def fixture_facts(package: Path) -> Iterator[str]:
    """A fixture of a wider scope can't use one of a narrower scope, so the scope is a fact, too."""
    source = (package / "pytest_plugin.py").read_text()
    for scope, name in re.findall(r'@pytest\.fixture(?:\(scope="(\w+)"\))?\ndef (\w+)', source):
        yield f"braid_server has the fixture {name}, for a {scope or 'function'}"
