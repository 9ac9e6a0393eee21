"""Turns tables of checks into pytest's parameters, without importing the checks.

A check's module imports its clients, and these are not installed while pytest collects. So a table names a check as
`module.function`, and the test calls `load`.
"""

import ast
import pkgutil
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import Any, NamedTuple

import pytest

from harness.environments import COMPAT
from harness.lab import PEER
from harness.suite import Program

ONE, THREE, BOTH = (1,), (3,), (1, 3)


def case(*values: object, name: str, nodes: int, marks: Iterable[str] = ()) -> Any:
    """The parameters of one test: `values`, and then `nodes`. Its id is `NAME-nodes3` or `NAME-peer`."""
    where = "peer" if nodes == PEER else f"nodes{nodes}"
    return pytest.param(*values, nodes, id=f"{name}-{where}", marks=[getattr(pytest.mark, it) for it in marks])


def cases(checks: Mapping[str, Sequence[int]], ci_nodes: int = 1, **marked: Collection[str]) -> pytest.MarkDecorator:
    """Gives a test the parameters `check` and `nodes`, from a table with the numbers of nodes of each check.

    Each keyword is a marker with the checks that get it. The marker `ci` goes only to the tests with `ci_nodes` nodes.
    """
    if unknown := {it for names in marked.values() for it in names} - set(checks):
        raise LookupError(f"these checks have a marker, but are not in the table: {sorted(unknown)}")

    def marks(check: str, nodes: int) -> list[str]:
        return [mark for mark, names in marked.items() if check in names and (mark != "ci" or nodes == ci_nodes)]

    parameters = [case(check, name=check, nodes=nodes, marks=marks(check, nodes)) for check, sizes in checks.items() for nodes in sizes]
    return pytest.mark.parametrize(("check", "nodes"), parameters)


def program_cases(programs: Iterable[Program]) -> pytest.MarkDecorator:
    """Gives a test the parameters `stage`, `check` and `nodes`, for each scenario of each program. The stage is the client."""
    parameters = [case(it.client, f"{it.client}.{name}", name=f"{it.client}.{name}", nodes=nodes, marks=it.markers(nodes))
                  for it in programs for nodes in (*BOTH, PEER) for name in it.scenarios]
    return pytest.mark.parametrize(("stage", "check", "nodes"), parameters)


def on_nodes(count: int) -> pytest.MarkDecorator:
    """Runs a test with only this number of nodes."""
    return pytest.mark.parametrize("nodes", [count], ids=[f"nodes{count}"])


def load(package: str, name: str) -> Callable[..., Any]:
    """Imports `module.function` or `module.Class` from a package."""
    module, _, member = name.rpartition(".")
    found: Callable[..., Any] = pkgutil.resolve_name(f"{package}.{module}:{member}")
    return found


class Scenario(NamedTuple):
    """A function with the decorator `@scenario`."""

    name: str
    description: str
    is_async: bool


def scenarios_in(package: str, module: str) -> list[Scenario]:
    """Reads the scenarios from a module's source."""
    path = COMPAT.joinpath(*package.split("."), f"{module}.py")
    functions = [it for it in ast.parse(path.read_text(encoding="utf-8")).body if isinstance(it, ast.FunctionDef | ast.AsyncFunctionDef)]
    found = [Scenario(it.name, str(ast.get_docstring(it, clean=False)), isinstance(it, ast.AsyncFunctionDef))
             for it in functions if "scenario" in map(ast.unparse, it.decorator_list)]
    if not found:
        raise LookupError(f"{path} has no scenario")
    return found
