"""Administers Walser with Kafka's own tools; `cargo xtask full admin` calls it. Standard library only."""

import argparse
import re
import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from tools.admin.moves import moves
from tools.admin.tools import Fault, command, expect, output
from harness import brokers, install

DIFFERENCES = install.ROOT / "docs" / "guide" / "differences.md"


def table_of(broker: brokers.Broker) -> dict[str, str]:
    """The versions of each API, as `kafka-broker-api-versions` prints them."""
    broker.start()
    try:
        printed = output(command("BrokerApiVersionsCommand", broker.bootstrap))
    finally:
        broker.kill()
    expect(printed, "Produce(0):")
    return dict(re.findall(r"(\w+\(\d+\)): ([^,\n]+)", printed))


def apis(work: Path) -> None:
    """The table of APIs is Kafka's, except for exactly the rows that the guide names as `Name(key)`."""
    ours, theirs = table_of(brokers.Broker(work / "walser")), table_of(brokers.KafkaBroker(work / "kafka"))
    named = set(re.findall(r"`(\w+\(\d+\))`", DIFFERENCES.read_text()))
    differing = {api for api in ours.keys() | theirs.keys() if ours.get(api) != theirs.get(api)}
    if wrong := sorted(named ^ differing):
        rows = "".join(f"\n  {api}: Walser {ours.get(api)}; Kafka {theirs.get(api)}" for api in wrong)
        raise Fault(f"{DIFFERENCES.name} is wrong about these rows:{rows}")
    print(f"{len(differing)} of {len(theirs)} rows differ")


def settings(work: Path) -> None:
    """What `kafka-features` and `kafka-configs` change is still there after kill -9."""
    broker = brokers.Broker(work)
    features = command("FeatureCommand", broker.bootstrap)
    configs = command("ConfigCommand", broker.bootstrap, "--entity-type", "groups")
    broker.start()
    try:
        output([*features, "disable", "--feature", "streams.version"])
        output([*configs, "--entity-name", "g", "--alter", "--add-config", "share.retry.backoff.ms=250"])
        broker.kill()
        broker.start()
        expect(output([*features, "describe"]), "FinalizedVersionLevel: 4.4-IV2",
               "streams.version SupportedMinVersion: 0 SupportedMaxVersion: 1 FinalizedVersionLevel: 0")
        expect(output([*configs, "--describe"]), "share.retry.backoff.ms=250")
    finally:
        broker.kill()


CHECKS = {"apis": apis, "settings": settings, "moves": moves}


def main() -> int:
    """Runs the checks; returns how many failed."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", action="append", choices=list(CHECKS), help="only this check (may be repeated)")
    parser.add_argument("--binary", type=Path, default=brokers.Broker.binary, help="the broker to run")
    chosen = parser.parse_args()
    brokers.Broker.binary = chosen.binary.resolve()
    install.kafka()
    failed = 0
    for name in chosen.only or CHECKS:
        try:
            CHECKS[name](install.RUNS / "admin" / name)
            print(f"{name}: ok", flush=True)
        except (Fault, brokers.BrokerFault) as error:
            print(f"{name}: FAILED: {error}", flush=True)
            failed += 1
    return failed


if __name__ == "__main__":
    sys.exit(main())
