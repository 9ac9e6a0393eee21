"""Starts Apache Artemis, the peer for JMS, with one AMQP port on loopback."""

import shutil
import subprocess
import tarfile
import time
from contextlib import ExitStack
from pathlib import Path

from harness import brokers, cache, install

# Maven Central has no distribution of the latest release, 2.58.0.
VERSION = "2.44.0"
READY_SECONDS_MAX = 120
# Queues and topics are created on demand, which is the default. The disk check is off, because it blocks all producers.
CONFIGURATION = """<configuration xmlns="urn:activemq">
  <core xmlns="urn:activemq:core">
    <name>peer</name>
    <journal-type>NIO</journal-type>
    <max-disk-usage>-1</max-disk-usage>
    <security-enabled>false</security-enabled>
    <jmx-management-enabled>false</jmx-management-enabled>
    <acceptors>
      <acceptor name="amqp">tcp://127.0.0.1:{port}?protocols=AMQP</acceptor>
    </acceptors>
  </core>
</configuration>
"""
BOOTSTRAP = """<broker xmlns="http://activemq.apache.org/schema">
  <jaas-security domain="activemq"/>
  <server configuration="{configuration}"/>
</broker>
"""
LOGGING = """rootLogger = INFO, console
logger.audit.name = org.apache.activemq.audit
logger.audit.level = OFF
appender.console.type = Console
appender.console.name = console
"""


def unpack(directory: Path) -> None:
    """Fetches the distribution from Maven Central, and unpacks it as `home`."""
    install.need("java", "default-jre-headless")
    install.need("mvn", "maven")
    with cache.lock(cache.CACHE / "maven.lock"):
        install.run("Artemis from Maven Central",
                    ["mvn", "-q", "-B", "dependency:copy", f"-Dartifact=org.apache.activemq:apache-artemis:{VERSION}:tar.gz:bin",
                     f"-DoutputDirectory={directory}"], cwd=directory)
    archive = next(directory.glob("*.tar.gz"))
    with tarfile.open(archive) as files:
        files.extractall(directory, filter="data")
    archive.unlink()
    (directory / f"apache-artemis-{VERSION}").rename(directory / "home")


TOOL = cache.Tool("artemis", [VERSION], unpack)


def start(work: Path, cleanup: ExitStack) -> int:
    """Starts a broker without data that accepts any login, and returns its port. `cleanup` ends it."""
    home, port, etc = TOOL.ready() / "home", int(brokers.free_port()), work / "etc"
    shutil.rmtree(work, ignore_errors=True)
    etc.mkdir(parents=True)
    (etc / "broker.xml").write_text(CONFIGURATION.format(port=port))
    (etc / "bootstrap.xml").write_text(BOOTSTRAP.format(configuration=(etc / "broker.xml").as_uri()))
    (etc / "management.xml").write_text('<management-context xmlns="http://activemq.apache.org/schema"/>\n')
    (etc / "log4j2.properties").write_text(LOGGING)
    command = ["java", *install.JVM_OPTIONS, "-Xmx512m", f"-Dartemis.home={home}", f"-Dartemis.instance={work}",
               "-cp", f"{home}/lib/artemis-boot.jar", "org.apache.activemq.artemis.boot.Artemis", "run"]
    with (work / "log").open("wb") as log:
        process = subprocess.Popen(command, cwd=work, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
    cleanup.callback(process.wait)
    cleanup.callback(process.kill)
    end = time.monotonic() + READY_SECONDS_MAX
    while not brokers.listening(port):
        if process.poll() is not None or time.monotonic() > end:
            raise brokers.BrokerFault(f"Artemis did not start: see {work / 'log'}")
        time.sleep(0.2)
    return port
