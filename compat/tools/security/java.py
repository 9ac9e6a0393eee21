"""Kafka's own tools against three nodes: users, ACLs, quotas, tokens, and every way to log in."""

import base64
import http.server
import json
import re
import ssl
import threading
import time
from functools import partial

from harness import brokers
from tools.admin.tools import Fault, command, expect
from tools.security.shell import Shell, same

MODULES = {"SCRAM": "scram.ScramLoginModule", "PLAIN": "plain.PlainLoginModule",
           "OAUTH": "oauthbearer.OAuthBearerLoginModule"}


def start(shell: Shell, settings: dict[str, str]) -> None:
    """Starts three nodes with a topic `orders`."""
    config = shell.write("server.properties", {"admin.password": "root", "super.users": "User:admin"} | settings)
    shell.start("a", f"--secure --config {config}")
    for name in "bc":
        shell.start(name, f"--config {config} --join {shell.walser('cluster token --data-dir a')}")
    shell.login |= {"WALSER_CA": "a/security/ca.pem", "WALSER_USER": "admin", "WALSER_PASSWORD": "root"}
    shell.walser("topic create orders --partitions 1")


def login(mechanism: str, options: str) -> dict[str, str]:
    """The settings of a Java client."""
    return {"security.protocol": "SASL_SSL", "ssl.truststore.type": "PEM", "ssl.truststore.location": "a/security/ca.pem",
            "sasl.mechanism": mechanism,
            "sasl.jaas.config": f"org.apache.kafka.common.security.{MODULES[mechanism[:5]]} required {options};"}


def tool(shell: Shell, settings: dict[str, str], line: str, code: int = 0) -> str:
    """Runs the tool whose class is the first word."""
    name, *words = line.split()
    allowed = f"-Dorg.apache.kafka.sasl.oauthbearer.allowed.urls={(shell.work / 'token').as_uri()}"
    file = shell.write("client.properties", settings)
    return shell.run(*command(name, shell.address, "--command-config", file, *words), code=code, JDK_JAVA_OPTIONS=allowed)


def metric(printed: str, name: str) -> float:
    """One of the metrics that the producer's benchmark prints."""
    return float(re.findall(rf"producer-metrics:{name}:\S+\s+: (\S+)", printed)[0])


def tools(shell: Shell) -> None:
    """kafka-configs, kafka-acls and kafka-delegation-tokens, and a producer that is throttled and logs in again."""
    start(shell, {"delegation.token.secret.key": "key", "connections.max.reauth.ms": "3000"})
    admin = partial(tool, shell, login("PLAIN", 'username="admin" password="root"'))
    app = partial(tool, shell, login("SCRAM-SHA-256", 'username="app" password="secret"'))
    admin("ConfigCommand --user app --alter --add-config SCRAM-SHA-256=[iterations=8192,password=secret]")
    admin("ConfigCommand --user app --alter --add-config producer_byte_rate=100000,request_percentage=50")
    expect(admin("ConfigCommand --user app --describe"), "SCRAM-SHA-256=iterations=8192", "producer_byte_rate=100000.0")
    admin("AclCommand --add --allow-principal User:app --producer --topic ord --resource-pattern-type prefixed")
    expect(admin("AclCommand --list --topic orders --resource-pattern-type match"), "name=ord,", "operation=WRITE")

    printed = app("ProducerPerformance --topic orders --num-records 800 --record-size 1000 --throughput -1 --print-metrics")
    expect(printed, "800 records sent")
    for name in ("produce-throttle-time-max", "successful-reauthentication-total"):
        same(f"{name} above 0", metric(printed, name) > 0, True)

    printed = app("DelegationTokenCommand --create --max-life-time-period -1 --renewer-principal User:admin")
    if not (found := re.search(r"(\w{32}) +(\S+==) +User:app", printed)):
        raise Fault(f"no token in:\n{printed}")
    token, secret = found.groups()
    worker = partial(tool, shell, login("SCRAM-SHA-512", f'username="{token}" password="{secret}" tokenauth="true"'))
    expect(admin("DelegationTokenCommand --describe --owner-principal User:app"), token)
    admin(f"DelegationTokenCommand --renew --renew-time-period -1 --hmac {secret}")
    same("the topics of the token's owner", worker("TopicCommand --list").split(), ["orders"])
    admin(f"DelegationTokenCommand --expire --expiry-time-period -1 --hmac {secret}")
    expect(worker("TopicCommand --list", 1), "Authentication failed")
    admin("AclCommand --remove --force --topic ord --resource-pattern-type prefixed")
    same("the rules", shell.json("acl list"), [])
    deleted_renewer(shell)


def deleted_renewer(shell: Shell) -> None:
    """A deleted user cannot go on with a token of `admin`, whose secret it could read as the token's renewer."""
    admin = partial(tool, shell, login("PLAIN", 'username="admin" password="root"'))
    printed = admin("DelegationTokenCommand --create --max-life-time-period -1 --renewer-principal User:app")
    if not (found := re.search(r"(\w{32}) +(\S+==) +User:admin", printed)):
        raise Fault(f"no token in:\n{printed}")
    token, secret = found.groups()
    worker = partial(tool, shell, login("SCRAM-SHA-512", f'username="{token}" password="{secret}" tokenauth="true"'))

    preview = shell.run("sh", "-c", '"$0" user delete app --dry-run 2>&1', str(brokers.Broker.binary))
    expect(preview, f"{token}, which logs in as User:admin")
    expect(worker("TopicCommand --list"), "orders")

    shell.walser("user delete app --yes")
    expect(worker("TopicCommand --list", 1), "Authentication failed")


def oauth(shell: Shell) -> None:
    """The Java client logs in with a token that OpenSSL has signed. The keys come from a URL, and from a file."""
    def encode(raw: bytes) -> str:
        return base64.urlsafe_b64encode(raw).decode().rstrip("=")

    def sign(key: str) -> str:
        claims = {"sub": "admin", "iss": "example", "aud": "walser", "exp": int(time.time()) + 3600}
        signed = ".".join(encode(json.dumps(part).encode()) for part in ({"alg": "RS256", "kid": "1"}, claims))
        signature = shell.run("openssl", "dgst", "-sha256", "-hex", "-sign", key, given=signed).split()[-1]
        (shell.work / "token").write_text(f"{signed}.{encode(bytes.fromhex(signature))}")
        return (shell.work / "token").as_uri()

    shell.certify("ca", "/CN=Example CA")
    shell.certify("issuer", "/CN=issuer")
    modulus = bytes.fromhex(shell.run("openssl", "rsa", "-in", "issuer.key", "-noout", "-modulus").partition("=")[2])
    keys = shell.work / "keys.json"
    keys.write_text(json.dumps({"keys": [{"kty": "RSA", "kid": "1", "n": encode(modulus), "e": "AQAB"}]}))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(shell.work / "issuer.crt", shell.work / "issuer.key")
    server = http.server.HTTPServer(("127.0.0.1", 0), partial(http.server.SimpleHTTPRequestHandler, directory=shell.work))
    server.socket = context.wrap_socket(server.socket, server_side=True)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    shell.login["SSL_CERT_FILE"] = "ca.crt"
    url = "sasl.oauthbearer.jwks.endpoint.url"
    start(shell, {url: f"https://localhost:{server.server_port}/keys.json", "sasl.oauthbearer.expected.issuer": "example",
                "sasl.oauthbearer.expected.audience": "walser"})
    bearer = partial(tool, shell, login("OAUTHBEARER", "") | {
        "sasl.oauthbearer.token.endpoint.url": sign("issuer.key"),
        "sasl.login.callback.handler.class": "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginCallbackHandler",
    })
    expect(bearer("TopicCommand --list"), "orders")
    shell.settle()
    shell.kill("a")
    shell.start("a", f"--secure --config server.properties --set {url}={keys.as_uri()}")
    expect(bearer("TopicCommand --list"), "orders")
    sign("ca.key")
    expect(bearer("TopicCommand --list", 1), "Authentication failed")
    server.shutdown()
