"""How the clients under test log in. Programs in every language read the same variables; without a login, none is set.

COMPAT_ADDRESS                  the listener with the login
COMPAT_CA                       the file of the authority
COMPAT_USER, COMPAT_PASSWORD    for SCRAM
COMPAT_CERT                     the file with the client's key and certificate, instead of those two
COMPAT_LIBRDKAFKA               all of it as `key=value` lines for librdkafka
COMPAT_JAVA                     all of it as a properties file for the Java client
"""

import os
import ssl

ADDRESS = os.environ.get("COMPAT_ADDRESS")
JAVA = os.environ.get("COMPAT_JAVA")


def librdkafka(bootstrap: str) -> dict[str, str]:
    """The settings with which librdkafka connects to this address."""
    lines = os.environ["COMPAT_LIBRDKAFKA"].splitlines() if bootstrap == ADDRESS else []
    return {"bootstrap.servers": bootstrap} | dict(line.split("=", 1) for line in lines)


def python(bootstrap: str) -> dict[str, object]:
    """The arguments with which kafka-python and aiokafka connect to this address."""
    arguments: dict[str, object] = {"bootstrap_servers": bootstrap}
    if bootstrap != ADDRESS:
        return arguments
    context = ssl.create_default_context(cafile=os.environ["COMPAT_CA"])
    if own := os.environ.get("COMPAT_CERT"):
        context.load_cert_chain(own)
        return arguments | {"security_protocol": "SSL", "ssl_context": context}
    return arguments | {"security_protocol": "SASL_SSL", "ssl_context": context, "sasl_mechanism": "SCRAM-SHA-512",
                        "sasl_plain_username": os.environ["COMPAT_USER"],
                        "sasl_plain_password": os.environ["COMPAT_PASSWORD"]}
