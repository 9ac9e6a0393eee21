"""Runs examples/weblog: Kafka Streams and DuckDB must both count what the web server has answered."""

import http.client
import subprocess
import sys
from collections import Counter
from typing import IO, Any

from harness import brokers, install
from harness.cache import Tool
from harness.lab import expect, until
from tools.export.lake import Lake, query

EXAMPLE = install.ROOT / "examples" / "weblog"


def install_jars(directory: Any) -> None:
    """Fetches the jars that the example names."""
    install.jdk()
    install.need("mvn", "maven")
    (directory / "pom.xml").write_bytes((EXAMPLE / "pom.xml").read_bytes())
    install.jars("Kafka Streams", directory)


def check(lake: Lake) -> None:
    """The steps of the example's README."""
    jars, port = Tool("weblog", [EXAMPLE / "pom.xml"], install_jars).ready(), brokers.free_port()
    log, counts = lake.work / "access.log", lake.work / "counts.txt"

    def start(command: list[str], out: IO[bytes] | int, errors: IO[bytes]) -> None:
        process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=out, stderr=errors, cwd=lake.work)
        lake.cleanup.callback(process.wait)
        lake.cleanup.callback(process.kill)

    lake.create("weblog", 3)
    with open(log, "ab") as lines, open(counts, "ab") as out, open(lake.work / "streams.log", "ab") as errors:
        start([sys.executable, "-m", "http.server", str(port), "--bind", "127.0.0.1", "--directory", str(EXAMPLE)],
              subprocess.DEVNULL, lines)
        start(["java", *install.JVM_OPTIONS, "-cp", f"{jars}/lib/*", str(EXAMPLE / "Count.java"), lake.brokers.bootstrap],
              out, errors)
    lake.spawn("topic", "produce", "weblog", f"--follow={log}", f"--position-file={lake.work / 'position'}")
    lake.spawn(*lake.arguments("weblog", "parquet", "--follow", "--file-age=1s"))
    until("the web server", lambda: brokers.listening(port))
    answered: Counter[str] = Counter()
    for path in lake.random.choices(["/", "/README.md", "/report.sql?x=1", "/missing"], k=300):
        connection = http.client.HTTPConnection("127.0.0.1", port)
        connection.request("GET", path)
        response = connection.getresponse()
        response.read()
        answered[f"{path.partition('?')[0]} {response.status}"] += 1
        connection.close()

    def live() -> dict[str, int]:
        return {page: int(count) for page, _, count in (it.rpartition(" ") for it in counts.read_text().split("\n")[:-1])}

    until("the counts of Kafka Streams", lambda: live() == answered, 180)
    until("the export", lambda: len(lake.exported("weblog", "parquet")) == log.read_text().count("\n"))
    report = query((EXAMPLE / "report.sql").read_text().replace("'lake/", f"'{lake.work}/parquet/"))
    expect("the report", {f"{path} {status}": count for path, status, count in report}, dict(answered))
