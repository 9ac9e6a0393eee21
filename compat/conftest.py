"""The options, the markers and the fixtures of all checks.

Invariant: no test is skipped. A test fails if something that it needs is missing and cannot be installed.
"""

import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Callable, Collection, Generator, Hashable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor, wait
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path
from typing import Any
from unittest import mock

import pytest

from harness import brokers, environments, install, rabbitmq
from harness.cache import Tool
from harness.lab import PEER, Lab, from_conda

# A user's tests of the wheel. `packages/release/run.py` runs them where the wheel is installed.
collect_ignore = ["packages/release/test_wheel.py"]

# How long an interrupted script may take to end its own processes.
SCRIPT_EXIT_SECONDS = 10
# Why a test has failed. The text is empty if it has passed, and missing if it has not run.
FAILURE = pytest.StashKey[str]()
# All tests of a file, whether they are selected or not.
COLLECTED = pytest.StashKey[list[pytest.Function]]()
# Runs one check on servers that it shares with others.
Play = Callable[[Any, ExitStack], object]
Played = dict[pytest.Item, Future[None] | None]


def pytest_addoption(parser: pytest.Parser) -> None:
    group = parser.getgroup("walser")
    group.addoption("--binary", type=Path, default=install.WALSER, help="the broker; the default is XTASK_BINARY or the release build")
    group.addoption("--seed", type=int, default=1, help="chooses notify's random requests and kills, and the pairs of Avro schemas")
    group.addoption("--pairs", type=int, default=100_000, help="of Avro schemas to compare")
    group.addoption("--examples", type=int, default=10, help="requests that schemathesis makes up for each route")
    group.addoption("--subscriptions", type=int, default=5_000, help="of the large MQTT session in from_mosquitto")


def pytest_configure(config: pytest.Config) -> None:
    brokers.Broker.binary = install.WALSER = config.getoption("binary").resolve()
    os.environ["XTASK_BINARY"] = str(install.WALSER)
    # A broker would take the folders of an earlier run for the lost disks of a cluster.
    os.environ["XDG_STATE_HOME"] = state_home = tempfile.mkdtemp(prefix="walser-state-")
    config.add_cleanup(partial(shutil.rmtree, state_home, ignore_errors=True))
    # SIGTERM then tears the fixtures down, so that no process stays behind.
    signal.signal(signal.SIGTERM, signal.default_int_handler)


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report(collector: pytest.Collector) -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
    report = yield
    collector.stash[COLLECTED] = [it for it in report.result if isinstance(it, pytest.Function)]
    return report


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item, call: pytest.CallInfo[None]) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    if call.excinfo and call.when != "teardown":
        item.stash[FAILURE] = call.excinfo.exconly()
    elif call.when == "call":
        item.stash[FAILURE] = ""

    if report.skipped and not hasattr(report, "wasxfail"):
        report.outcome = "failed"
        report.longrepr = f"no check may be skipped: {report.longrepr}"
    return report


# What the markers promise.

def need_root() -> None:
    if os.geteuid() != 0:
        pytest.fail("this test needs root", pytrace=False)


def need_program(program: str) -> None:
    if shutil.which(program) is None:
        pytest.fail(f"this test needs {program} on the PATH", pytrace=False)


def need_java() -> None:
    install.jdk()
    install.need("mvn", "maven")


NEEDS: dict[str, Callable[[], object]] = {
    "root": need_root,
    "cargo": partial(need_program, "cargo"),
    "go": install.go,
    "java": need_java,
    "node": partial(install.need, "npm", "npm"),
    "micromamba": partial(need_program, "micromamba"),
    "rabbitmq": partial(from_conda, rabbitmq.PIN),
}


def pytest_runtest_setup(item: pytest.Item) -> None:
    for marker, need in NEEDS.items():
        if item.get_closest_marker(marker):
            need()


# Where a test runs, and with which programs.

@pytest.fixture(scope="session")
def binary() -> Path:
    """The broker under test."""
    if not install.WALSER.is_file():
        pytest.fail(f"{install.WALSER} does not exist; run `cargo build --release`, or pass --binary", pytrace=False)
    return install.WALSER


@pytest.fixture(scope="module", autouse=True)
def python_clients(request: pytest.FixtureRequest) -> Iterator[None]:
    """Makes the environment in the file's `CLIENTS` importable. Restores the process's variables after the file's last test."""
    environment: Tool | None = getattr(request.module, "CLIENTS", None)
    python = str(environments.activate(environment)) if environment else sys.executable
    with mock.patch.dict(os.environ), mock.patch.object(sys, "executable", python):
        yield


@pytest.fixture(scope="module")
def suite_work(request: pytest.FixtureRequest) -> Iterator[Path]:
    """The folder for the logs of a file's tests. A second run of the file in this checkout waits for the first."""
    suite = request.path.stem.removeprefix("test_")
    with install.alone(suite):
        yield install.RUNS / suite


def parameters(item: pytest.Item) -> dict[str, Any]:
    return dict(item.callspec.params) if hasattr(item, "callspec") else {}


@pytest.fixture
def work(request: pytest.FixtureRequest, suite_work: Path) -> Path:
    """An empty folder for a test's logs and data. It stays after the test."""
    given = parameters(request.node)
    name = f"{given['stage']}-{given['nodes']}" if "stage" in given else request.node.name.removeprefix("test_")
    folder = suite_work / re.sub(r"\W+", "-", name).strip("-")
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir(parents=True)
    request.node.add_report_section("setup", "folder", str(folder))
    return folder


@pytest.fixture
def cleanup() -> Iterator[ExitStack]:
    """Ends a test's processes and connections."""
    with ExitStack() as stack:
        yield stack


# The cluster.

@pytest.fixture(params=(1, 3), ids="nodes{}".format)
def nodes(request: pytest.FixtureRequest) -> int:
    """The size of `cluster`. A test runs with both sizes, unless it has a parameter `nodes`."""
    return int(request.param)


@pytest.fixture
def lab_class() -> Callable[..., Lab]:
    """What `cluster` makes. A suite overrides this to get its listeners and its clients."""
    return partial(Lab, protocols=[])


@pytest.fixture
def cluster(request: pytest.FixtureRequest, binary: Path, lab_class: Callable[..., Lab], nodes: int, work: Path,
            cleanup: ExitStack) -> Iterator[Lab]:
    """New nodes, which the test starts with its own settings. Afterwards they must stop cleanly, and have logged no error."""
    lab = lab_class(work, nodes, cleanup=cleanup)
    yield lab
    if request.node.stash.get(FAILURE, None) == "":
        lab.finish()


def is_difference(error: BaseException) -> bool:
    """Whether the peer can have caused an error. A missing program and a mistake in a check are not its doing."""
    return isinstance(error, RuntimeError | OSError | subprocess.SubprocessError) and not isinstance(error, FileNotFoundError)


@pytest.fixture(scope="module")
def played() -> Played:
    """The outcomes that `side_by_side` has for a file's tests. A test has `None` until its servers have started."""
    return {}


def stage_of(item: pytest.Item) -> object:
    return item.parent, getattr(item, "originalname", None), parameters(item) | {"check": None}


@pytest.fixture
def stage_checks(request: pytest.FixtureRequest) -> dict[pytest.Item, Any]:
    """The `check` of each test in this test's stage: the selected tests of one function whose parameters differ only in `check`."""
    stage = stage_of(request.node)
    return {it: parameters(it)["check"] for it in request.session.items if stage_of(it) == stage}


@pytest.fixture
def side_by_side(request: pytest.FixtureRequest, played: Played) -> Callable[..., None]:
    """Runs the tests of one stage at the same time on the same servers, because most of their time is waiting.

    The stage's first test runs all of them, and each test then reports its own outcome. A check that fails on the peer is a
    difference, and does not fail the run.
    """
    def play_stage(start: Callable[[Any], Play], servers: str, threads: int, alone: Collection[Hashable]) -> None:
        checks = request.getfixturevalue("stage_checks")
        played.update(dict.fromkeys(checks))
        play = start(request.getfixturevalue(servers))

        def play_one(check: Hashable) -> None:
            with ExitStack() as cleanup:
                play(check, cleanup)

        def play_all(items: list[pytest.Item], threads: int) -> None:
            pool = ThreadPoolExecutor(threads)
            try:
                outcomes = {it: pool.submit(play_one, checks[it]) for it in items}
                played.update(outcomes)
                wait(outcomes.values())
            finally:
                # After an interrupt, no further check begins.
                pool.shutdown(wait=False, cancel_futures=True)

        play_all([it for it in checks if checks[it] not in alone], threads)
        play_all([it for it in checks if checks[it] in alone], 1)

    def run(start: Callable[[Any], Play], threads: int, servers: str = "cluster", alone: Collection[Hashable] = ()) -> None:
        """`start` takes the fixture named `servers`, and returns what runs one check. The checks in `alone` run last, one at a time."""
        if request.node not in played:
            play_stage(start, servers, threads, alone)

        outcome = played[request.node]
        if outcome is None:
            pytest.fail("the servers of this stage did not start; its first test has the cause", pytrace=False)

        error = outcome.exception()
        if error and parameters(request.node)["nodes"] == PEER and is_difference(error):
            pytest.xfail(f"the peer differs: {error}")
        if error:
            raise error

    return run


@pytest.fixture(scope="module")
def complete_outcomes(request: pytest.FixtureRequest) -> Callable[[], dict[tuple[Any, int], str]]:
    """Returns the failure of each `(check, nodes)` once all tests of a file have run, and nothing after a partial run."""
    def outcomes() -> dict[tuple[Any, int], str]:
        tests = request.node.stash[COLLECTED]
        if not all(FAILURE in it.stash for it in tests):
            return {}
        return {(parameters(it)["check"], parameters(it)["nodes"]): it.stash[FAILURE] for it in tests}

    return outcomes


# Suites that are programs.

@pytest.fixture
def script() -> Callable[..., int]:
    """Runs a program below `compat` with the words of a line, and returns its exit code. The program reads XTASK_BINARY."""
    def run(path: str, line: str = "") -> int:
        print(f"python3 compat/{path} {line}", flush=True)
        with subprocess.Popen(["python3", environments.COMPAT / path, *line.split()], cwd=install.ROOT) as process:
            try:
                return process.wait()
            except KeyboardInterrupt:
                with suppress(subprocess.TimeoutExpired):
                    process.wait(SCRIPT_EXIT_SECONDS)
                process.terminate()
                raise

    return run
