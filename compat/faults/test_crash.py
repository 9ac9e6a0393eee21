"""Crashes and disk faults lose no acknowledged record. A run with a planted fault succeeds only if the check finds it."""

from pytest import mark, param


@mark.parametrize("line", [
    param("--cycles 30", id="30-cycles", marks=[mark.ci, mark.short]),
    param("--cycles 300", id="300-cycles", marks=mark.slow),
    param("--cycles 5 --plant", id="planted"),
])
def test_kills(script, line):
    assert script("faults/crash/run.py", line) == 0


@mark.slow
@mark.parametrize("line", [
    param("", id="all"),
    param("--plant", id="planted"),
])
def test_damage(script, line):
    assert script("faults/crash/damage.py", line) == 0


@mark.slow
@mark.parametrize("line", [
    param("", id="all"),
    param("--plant", id="planted"),
])
def test_calls(script, line):
    assert script("faults/crash/calls.py", line) == 0


@mark.slow
@mark.parametrize("line", [
    param("", id="all"),
    param("--plant", id="planted"),
])
def test_log_dirs(script, line):
    assert script("faults/crash/log_dirs.py", line) == 0


@mark.slow
@mark.root
@mark.parametrize("line", [
    param("--cycles 100", id="100-cycles"),
    param("--cycles 30 --plant no-syncs", id="planted-no-syncs"),
    param("--cycles 30 --plant no-journal-syncs", id="planted-no-journal-syncs"),
])
def test_power(script, line):
    assert script("faults/crash/power.py", line) == 0
