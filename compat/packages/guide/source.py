"""Gives a page the Apache Kafka that its reader is moving from, with TLS, SCRAM and ACLs.

The page's directory gets `kafka-ca.pem`, and `kafka-admin.properties` for a super user. The user `shop` may read and write the topic
`orders`, and its group `billing` has read one of the two records.
"""

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from harness import brokers, install

PORT = "19092"
ADMIN_PASSWORD = "kafka-secret"
ADMIN_PROPERTIES = f"""\
security.protocol=SASL_SSL
ssl.truststore.type=PEM
ssl.truststore.location=kafka-ca.pem
sasl.mechanism=SCRAM-SHA-512
sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required username="admin" password="{ADMIN_PASSWORD}";
"""
# The words of each `walser` command that prepares Kafka, and its standard input.
PREPARATION = [
    ("user create admin --password-stdin", f"{ADMIN_PASSWORD}\n"),
    ("user create shop --password-stdin", "shop-secret\n"),
    ("acl allow shop --read --write --topic=orders --group=billing", ""),
    ("topic create orders --partitions=1", ""),
    ("topic produce orders", "first\nsecond\n"),
    ("topic consume orders --group=billing --from=start --max=1", ""),
]


def create_keystore(directory: Path) -> Path:
    """Writes a self-signed certificate to `kafka-ca.pem`, and returns a PEM keystore with that certificate and its key."""
    install.need("openssl", "openssl")
    key = directory / "kafka-key.pem"
    certificate = directory / "kafka-ca.pem"
    subprocess.run(
        ["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=kafka", "-addext", "subjectAltName=IP:127.0.0.1",
         "-keyout", key, "-out", certificate],
        capture_output=True, check=True,
    )

    keystore = directory / "kafka-keystore.pem"
    keystore.write_text(key.read_text() + certificate.read_text())
    return keystore


def secured_settings(kafka: brokers.KafkaBroker, client_port: int, keystore: Path) -> dict[str, str]:
    """Adds a SASL_SSL listener for the page. The plain listener stays for Kafka itself and for the preparation."""
    listeners = f"PLAINTEXT://127.0.0.1:{kafka.port},SASL_SSL://127.0.0.1:{client_port},CONTROLLER://127.0.0.1:{kafka.controller_port}"
    return {
        "listeners": listeners,
        "advertised.listeners": listeners,
        "listener.security.protocol.map": "CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,SASL_SSL:SASL_SSL",
        "ssl.keystore.type": "PEM",
        "ssl.keystore.location": str(keystore),
        "sasl.enabled.mechanisms": "SCRAM-SHA-512",
        "listener.name.sasl_ssl.scram-sha-512.sasl.jaas.config": "org.apache.kafka.common.security.scram.ScramLoginModule required;",
        "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "super.users": "User:admin;User:ANONYMOUS",
        "group.initial.rebalance.delay.ms": "0",
    }


@contextmanager
def provided(commands: str, directory: Path) -> Iterator[dict[str, str]]:
    """Runs Kafka if the commands name its port, and yields the port that replaces it."""
    if PORT not in commands:
        yield {}
        return

    install.kafka()
    kafka = brokers.KafkaBroker(directory / "kafka")
    client_port = brokers.free_port()
    kafka.settings |= secured_settings(kafka, client_port, create_keystore(directory))
    (directory / "kafka-admin.properties").write_text(ADMIN_PROPERTIES)

    kafka.start()
    try:
        for words, given in PREPARATION:
            subprocess.run([install.WALSER, *words.split(), "-b", kafka.bootstrap], input=given, text=True, check=True,
                           stdout=subprocess.DEVNULL)
        yield {PORT: str(client_port)}
    finally:
        kafka.kill()
