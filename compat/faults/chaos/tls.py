"""The certificates of a run with `--tls`, and the settings with which nodes and clients use them.

They lie outside the nodes' folders, as an operator's certificates do, so a node that lost its folder still has its own.
Every node and every client must show a certificate.
"""

import functools
import ssl
from pathlib import Path
from typing import NamedTuple

from faults.chaos import network

CLIENT = "client"


class Certificates(NamedTuple):
    """A directory with `ca.crt`, and a file NAME.pem with the key and the certificate of each holder."""

    directory: Path

    @property
    def authority(self) -> str:
        """The file of the certificate that signed all others."""
        return str(self.directory / "ca.crt")

    def holder(self, name: str) -> str:
        """The file with the key and the certificate of a node or of the clients."""
        return str(self.directory / f"{name}.pem")

    def node_settings(self, number: int, count: int) -> dict[str, str]:
        """The settings of one of `count` nodes."""
        users = [CLIENT, *(f"node-{other}" for other in range(1, count + 1))]
        return {
            "security.inter.broker.protocol": "SSL", "ssl.client.auth": "required",
            "ssl.keystore.type": "PEM", "ssl.keystore.location": self.holder(f"node-{number}"),
            "ssl.truststore.type": "PEM", "ssl.truststore.location": self.authority,
            "super.users": ";".join(f"User:CN={user}" for user in users),
        }

    def command_options(self) -> list[str]:
        """The options of a `walser` command that connects to a node."""
        return ["--ca", self.authority, "--cert", self.holder(CLIENT)]

    def librdkafka_settings(self) -> dict[str, str]:
        """The settings of a client of librdkafka."""
        return {"security.protocol": "SSL", "ssl.ca.location": self.authority,
                "ssl.certificate.location": self.holder(CLIENT), "ssl.key.location": self.holder(CLIENT)}


@functools.cache
def context(certificates: Certificates) -> ssl.SSLContext:
    """The context for clients that use Python's sockets."""
    made = ssl.create_default_context(cafile=certificates.authority)
    made.load_cert_chain(certificates.holder(CLIENT))
    return made


def issue(directory: Path, nodes: int) -> Certificates:
    """Creates an authority, and certificates for the nodes and the clients."""
    directory.mkdir()
    certificates = Certificates(directory)

    def certify(name: str, *options: str) -> None:
        key, certificate = directory / f"{name}.key", directory / f"{name}.crt"
        network.command("openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-days",
                        "100", "-subj", f"/CN={name}", "-keyout", str(key), "-out", str(certificate), *options)
        Path(certificates.holder(name)).write_bytes(key.read_bytes() + certificate.read_bytes())

    certify("ca", "-addext", "keyUsage=critical,keyCertSign")
    for place in range(nodes + 1):
        certify(CLIENT if place == network.CLIENTS else f"node-{place}", "-CA", certificates.authority, "-CAkey",
                str(directory / "ca.key"), "-addext", "basicConstraints=CA:false", "-addext",
                f"subjectAltName=IP:{network.address(place)}")
    return certificates
