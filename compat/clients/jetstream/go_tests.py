"""Runs the JetStream tests of nats.go, unmodified, against Walser.

The tests get their servers from the module in `tester`, so nats-server is not even linked. Each test is a process with its own nodes.
A run fails if a test fails that `go_failures.py` does not list, if a listed one passes, or if a node logs an error.
"""

import argparse
import json
import os
import re
import shutil
import signal
import subprocess
import sys
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from queue import SimpleQueue

sys.path.append(str(Path(__file__).resolve().parents[2]))

from clients.jetstream.go_failures import EXPECTED
from harness import brokers, install
from harness.cache import Tool
from harness.ports import free_port

MODULE = "github.com/nats-io/nats.go@v1.56.0"
TESTER_MODULE = "github.com/synadia-io/orbit.go"
TESTER = Path(__file__).resolve().with_name("tester")
WORK = install.RUNS / "nats-go"
# The folder of each suite in the module.
SUITES = {"jetstream": "jetstream/test", "legacy": "test"}
# The other files in the folder of the old API test core NATS.
LEGACY_FILES = ("js", "js_internal", "kv", "object", "helper", "main", "testservice_helper")
# What those files need of `conn_test.go`.
LEGACY_HELPERS = ("emptyAccountsBody", "noSystemAccountBody", "forceReconnect")
PASSES_MIN = {"jetstream": 140, "legacy": 0}
SUBTESTS_AT_ONCE = 4
# Each of the subtests may have five nodes with three ports.
PORTS_PER_TEST = SUBTESTS_AT_ONCE * 5 * 3
# Go's own timeout prints the stacks, so it has to come first.
GRACE_SECONDS = 10


def remove_core_tests(folder: Path) -> None:
    """Leaves only the tests of JetStream, because the others need much more of the tester."""
    helpers = re.findall(rf"(?ms)^func (?:{'|'.join(LEGACY_HELPERS)})\(.*?^}}\n", (folder / "conn_test.go").read_text())
    for file in folder.glob("*_test.go"):
        if file.name.removesuffix("_test.go") not in LEGACY_FILES:
            file.unlink()
    with (folder / "js_test.go").open("a") as source:
        source.writelines(helpers)


def build(directory: Path) -> None:
    """Copies the module, and compiles a program for each suite."""
    environment = os.environ | {"GOTOOLCHAIN": "local", "GOFLAGS": "-mod=mod -buildvcs=false", "CGO_ENABLED": "0"}

    def go(folder: Path, *arguments: str) -> str:
        return str(install.run("the tests of nats.go", [install.go(), *arguments], cwd=folder, env=environment))

    download = go(directory, "mod", "download", "-json", MODULE)
    source = directory / "nats.go"
    shutil.copytree(json.loads(download[download.index("{"):])["Dir"], source, copy_function=shutil.copyfile)
    # Go's module cache is read-only, and the copied folders have its modes.
    for folder, _, _ in source.walk():
        folder.chmod(0o755)
    remove_core_tests(source / SUITES["legacy"])

    shutil.copytree(TESTER, directory / "tester")
    go(source, "mod", "edit", f"-require={TESTER_MODULE}@v0.0.0", f"-replace={TESTER_MODULE}=../tester")
    for suite, path in SUITES.items():
        go(source, "test", "-c", "-vet=off", "-tags=internal_testing", f"-o={directory / suite}", f"./{path}")


PROGRAMS = Tool("nats-go-tests", [MODULE, *LEGACY_FILES, *LEGACY_HELPERS, *sorted(TESTER.rglob("*.*"))], build)


@dataclass(frozen=True)
class Test:
    """A function of a suite, with all its subtests."""

    suite: str
    name: str

    @property
    def output(self) -> Path:
        """The file with what it has printed. The logs of its nodes are in the same folder."""
        return Path(WORK / self.suite / self.name / "output")


@dataclass
class Outcome:
    """`verdict` is Go's PASS, FAIL or SKIP. `problems` are what fails the run."""

    verdict: str
    problems: list[str]


def is_within(name: str, parent: str) -> bool:
    """Whether a name is this test or subtest, or one below it."""
    return name == parent or name.startswith(f"{parent}/")


def judge(name: str, output: str, expected: list[str]) -> Outcome:
    """Compares the verbose output of a test with the tests and subtests that are expected to fail."""
    verdicts = {test: verdict for verdict, test in re.findall(r"(?m)^\s*--- (PASS|FAIL|SKIP): (\S+)", output)}
    if name not in verdicts or re.search(r"(?m)^panic: ", output):
        # The remaining subtests have not run, so only an entry for the whole test covers this.
        return Outcome("FAIL", [] if name in expected else ["it panicked or timed out"])

    failed = [test for test, verdict in verdicts.items() if verdict == "FAIL"]
    innermost = [test for test in failed if not any(other.startswith(f"{test}/") for other in failed)]
    problems = [f"{test} failed" for test in innermost if not any(is_within(test, entry) for entry in expected)]
    problems += [f"{entry} is listed, but did not fail" for entry in expected if is_within(entry, name) and entry not in failed]
    return Outcome(verdicts[name], problems)


def logged_errors(folder: Path) -> list[str]:
    """The first panic or error in each log of a test's nodes."""
    found = {log.name: re.search(r".*(panicked at| ERROR ).*", log.read_text(errors="replace")) for log in folder.glob("*.log")}
    return [f"{log} has: {line[0]:.200}" for log, line in found.items() if line]


def run(test: Test, binary: Path, ports: list[int], timeout_seconds: int) -> Outcome:
    """Runs a test in a process group of its own, which ends with it."""
    folder = test.output.parent
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir(parents=True)

    # With either variable, the tests would look for a tester elsewhere.
    environment = {key: value for key, value in os.environ.items() if key not in ("TESTER_NATS_URL", "GITHUB_ACTIONS")}
    environment |= {"TESTER_BINARY": str(binary), "TESTER_WORK": str(folder), "TESTER_PORTS": " ".join(map(str, ports))}
    command = [PROGRAMS.directory / test.suite, "-test.v", f"-test.run=^{test.name}$", f"-test.timeout={timeout_seconds}s",
               f"-test.parallel={SUBTESTS_AT_ONCE}"]
    with test.output.open("w") as output:
        process = subprocess.Popen(command, cwd=PROGRAMS.directory / "nats.go" / SUITES[test.suite], env=environment,
                                   stdin=subprocess.DEVNULL, stdout=output, stderr=output, start_new_session=True)
        try:
            process.wait(timeout_seconds + GRACE_SECONDS)
        except subprocess.TimeoutExpired:
            print("the test was killed after its timeout", file=output)
        finally:
            brokers.kill_group(process)

    outcome = judge(test.name, test.output.read_text(errors="replace"), list(EXPECTED[test.suite]))
    outcome.problems += logged_errors(folder)
    return outcome


def run_all(tests: list[Test], binary: Path, jobs: int, timeout_seconds: int) -> dict[Test, Outcome]:
    """Runs several tests at a time, because they mostly sleep."""
    port_sets: SimpleQueue[list[int]] = SimpleQueue()
    for _ in range(jobs):
        port_sets.put([free_port() for _ in range(PORTS_PER_TEST)])

    def run_and_print(test: Test) -> Outcome:
        ports, began = port_sets.get(), time.monotonic()
        try:
            outcome = run(test, binary, ports, timeout_seconds)
        finally:
            port_sets.put(ports)
        note = ", as listed" if outcome.verdict == "FAIL" and not outcome.problems else ""
        print(f"{test.suite} {test.name} ({time.monotonic() - began:.0f} s): {outcome.verdict}{note}\n", end="", flush=True)
        return outcome

    with ThreadPoolExecutor(jobs) as pool:
        return dict(zip(tests, pool.map(run_and_print, tests), strict=True))


def tests_of(suite: str) -> list[Test]:
    """All tests of a suite. The table of expected failures must name no others."""
    sources = sorted((PROGRAMS.ready() / "nats.go" / SUITES[suite]).glob("*_test.go"))
    names = [name for source in sources for name in re.findall(r"(?m)^func (Test\w+)\(\w+ \*testing\.T\)", source.read_text())]
    if unknown := {entry.partition("/")[0] for entry in EXPECTED[suite]} - set(names):
        sys.exit(f"go_failures.py lists tests that the suite {suite} does not have: {sorted(unknown)}")
    return [Test(suite, name) for name in names]


def main() -> int:
    """Only a run of a whole suite checks its number of passes."""
    parser = argparse.ArgumentParser(description=__doc__, epilog=f"A test's output is in {WORK}/SUITE/TEST/output.")
    parser.add_argument("patterns", nargs="*", metavar="REGEX", help="run only the tests with a match in their name")
    parser.add_argument("--suite", choices=SUITES, help="run only the tests of the new API, or of the old one")
    parser.add_argument("--failed", action="store_true", help="run only the tests whose last run had a problem")
    parser.add_argument("--binary", type=Path, default=install.WALSER, help="the broker")
    parser.add_argument("--jobs", type=int, default=6, help="tests at a time")
    parser.add_argument("--timeout", type=int, default=180, help="seconds for each test")
    options = parser.parse_args()
    # SIGTERM then unwinds like an interrupt, so that no server stays behind.
    signal.signal(signal.SIGTERM, signal.default_int_handler)

    suites = [options.suite] if options.suite else list(SUITES)
    tests = [test for suite in suites for test in tests_of(suite)]
    if options.patterns:
        tests = [test for test in tests if re.search("|".join(options.patterns), test.name)]
    if options.failed:
        tests = [test for test in tests if test.output.with_name("problems").exists()]
    if not tests:
        sys.exit("no test fits this choice")
    if not options.binary.is_file():
        sys.exit(f"{options.binary} does not exist; run `cargo build --release`, or pass --binary")

    with install.alone("nats-go"):
        outcomes = run_all(tests, options.binary.resolve(), options.jobs, options.timeout)

    is_good = True
    for test, outcome in outcomes.items():
        if outcome.problems:
            is_good = False
            test.output.with_name("problems").write_text("".join(f"{problem}\n" for problem in outcome.problems))
            print(f"FAILED: {test.output}", *outcome.problems, sep="\n    ")
    for suite in suites:
        counts = Counter(outcome.verdict for test, outcome in outcomes.items() if test.suite == suite)
        print(f"{suite}: {counts['PASS']} of {counts.total()} pass, {counts['FAIL']} fail, {counts['SKIP']} skip themselves")
        if not options.patterns and not options.failed and counts["PASS"] < PASSES_MIN[suite]:
            is_good = False
            print(f"FAILED: at least {PASSES_MIN[suite]} must pass")
    return 0 if is_good else 1


if __name__ == "__main__":
    sys.exit(main())
