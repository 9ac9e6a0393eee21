"""A second listener with TLS and a login for the clients under test: `--login scram` or `--login certificate`.

Owns: that listener, the user with its ACLs, and the variables that `clients/login.py` describes. The harness
stays on the first listener. The user is no super user, so every request goes through the ACLs.
"""

import os
import subprocess

from harness import brokers

PROTOCOLS = {"scram": "SASL_SSL", "certificate": "SSL"}
# The flows of such a run: together they use every kind of request that an application sends.
FLOWS = ("topics", "codecs", "group", "consumer", "seek", "transactions", "restart")
USER, PASSWORD = "app", "pass-word"


def prepare(node: brokers.Broker, login: str) -> None:
    """Gives the broker the listener, before its first start."""
    node.second_listener = f"{PROTOCOLS[login]}://127.0.0.1:{brokers.free_port()}"
    node.settings |= {"super.users": "User:ANONYMOUS", "ssl.client.auth": "required"}


def admit(node: brokers.Broker, login: str) -> None:
    """Creates the user, and tells the clients that start from now on."""

    def walser(*arguments: str) -> None:
        subprocess.run([str(node.binary), *arguments], input=PASSWORD, text=True, stdout=subprocess.DEVNULL, check=True)

    walser("acl", "allow", USER, "--all", "--topic=*", "--group=*", "--transactional-id=*", "-b", node.bootstrap)
    authority, own = str(node.data / "security" / "ca.pem"), str(node.work / "client.pem")
    common = {"security.protocol": PROTOCOLS[login]}
    librdkafka = common | {"ssl.ca.location": authority}
    java = common | {"ssl.truststore.type": "PEM", "ssl.truststore.location": authority}
    if login == "scram":
        walser("user", "create", USER, "--password-stdin", "-b", node.bootstrap)
        os.environ.update(COMPAT_USER=USER, COMPAT_PASSWORD=PASSWORD)
        module = "org.apache.kafka.common.security.scram.ScramLoginModule"
        librdkafka |= {"sasl.mechanisms": "SCRAM-SHA-256", "sasl.username": USER, "sasl.password": PASSWORD}
        java |= {"sasl.mechanism": "SCRAM-SHA-512",
                 "sasl.jaas.config": f'{module} required username="{USER}" password="{PASSWORD}";'}
    else:
        walser("cert", "issue", USER, own, "--data-dir", str(node.data))
        os.environ.update(COMPAT_CERT=own)
        librdkafka |= {"ssl.certificate.location": own, "ssl.key.location": own}
        # Before 3.2, the Java client reads a key without a password only from its settings.
        text = (node.work / "client.pem").read_text().replace("\n", "\\n")
        java |= {"ssl.keystore.type": "PEM", "ssl.keystore.key": text, "ssl.keystore.certificate.chain": text}
    (node.work / "client.properties").write_text(lines(java))
    os.environ.update(COMPAT_ADDRESS=node.second_listener.partition("://")[2], COMPAT_CA=authority,
                      COMPAT_LIBRDKAFKA=lines(librdkafka), COMPAT_JAVA=str(node.work / "client.properties"))


def lines(settings: dict[str, str]) -> str:
    """Settings as `key=value` lines."""
    return "\n".join(f"{key}={value}" for key, value in settings.items())
