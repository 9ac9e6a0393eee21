"""Sources that hang, that delete by retention or compaction during a first copy, or that need a client's file."""

import base64
import json
import os
import signal
import subprocess
import threading
import time
from http.server import BaseHTTPRequestHandler, HTTPServer
from urllib.request import urlopen

import confluent_kafka as kafka

from harness.lab import PASSWORD, expect, until
from tools.mirror.pair import Pair, Side, refused

HOUR_MS = 3_600_000


def findings(side: Side) -> set[str]:
    """The ids of health's findings about mirrors."""
    return {it["id"] for it in json.load(urlopen(f"http://{side.http[0]}/api/v1/health"))["findings"] if "mirror" in it["id"]}


def health(pair: Pair) -> None:
    """Health names a chosen topic that is not copied, and a source that hangs. The lag is then unknown."""
    old, new = pair.start()
    old.create("orders")
    old.write("orders", [1])
    for side in (old, new):
        side.create("taken")
    pair.mirror()
    until("the finding of the topic", lambda: findings(new) == {"mirror_incomplete"})
    new.walser("topic", "delete", "taken", "--yes")
    until("its end", lambda: not findings(new))

    old.nodes[0].process.send_signal(signal.SIGSTOP)
    until("the finding of the source", lambda: findings(new) == {"mirror_stalled"}, 25)
    expect("the partitions", {(it["state"], it["lag"]) for it in new.status()["partitions"]}, {("waiting", None)})
    expect("whether the backlog has an age", any(it["oldest"] for it in new.walser("backlog", "--kind=mirror")["items"]), True)
    old.nodes[0].process.send_signal(signal.SIGCONT)
    until("the end of that", lambda: not findings(new))


def overtaken(pair: Pair) -> None:
    """Retention at the source passes a first copy. That stops only if the copy would have kept the records."""
    old, new = pair.old, pair.new
    old.start({"log.retention.check.interval.ms": "200", "log.initial.task.delay.ms": "0"} if pair.is_kafka else
              {"log.retention.check.interval.ms": "200"})
    new.start()
    topics, padding = ("plain", "transactional", "archived"), {"padding": "x" * 5_000}
    for topic in topics:
        old.create(topic, f"retention.ms={3 * HOUR_MS}", "segment.bytes=1048576")
        writer = kafka.Producer(old.client | {"batch.size": 20_000} | ({"transactional.id": topic} if topic == "transactional" else {}))
        if topic == "transactional":
            writer.init_transactions()
            writer.begin_transaction()
        old.write(topic, range(600), writer, headers=padding, timestamp=int(time.time()) * 1_000 - 2 * HOUR_MS)
        if topic == "transactional":
            writer.commit_transaction()
        old.write(topic, range(600, 610))

    pair.mirror("--rate=50KiB")
    until("the first records", lambda: len(ends := [it["end"] for it in new.status()["partitions"]]) == 3 and all(ends))
    new.walser("mirror", "pause", "old")
    for topic in topics:
        old.walser("config", "set", "--yes", f"--topic={topic}", f"retention.ms={HOUR_MS}")
    until("the retention", lambda: all(old.read(it)[0] > 300 for it in topics))
    for topic in topics[:2]:
        new.walser("config", "set", "--yes", f"--topic={topic}", f"retention.ms={HOUR_MS}")
    new.walser("mirror", "set", "old", "--rate=none")
    new.walser("mirror", "resume", "old")

    until("the stop", lambda: "archived stopped: the source has deleted" in new.reasons())
    for topic in topics[:2]:
        until(f"the last record of {topic}", lambda: 609 in new.read(topic))  # noqa: B023
    expect("the stopped topics", [it["topic"] for it in new.status()["partitions"] if it["state"] == "stopped"], ["archived"])


def established(pair: Pair) -> None:
    """A copy that has caught up once is no first copy again after a crash, whatever its retention."""
    old, new = pair.start()
    old.create("windows", "cleanup.policy=compact,delete", "retention.bytes=100000000")
    old.write("windows", range(5), key="key")
    pair.mirror()
    pair.equal("windows")
    time.sleep(1)
    new.brokers.kill()
    old.write("windows", range(5, 10), key="key")
    old.trim("windows", 8)
    new.restart()
    until("the stop", lambda: "windows stopped: the source has deleted" in new.reasons())
    expect("the records", new.read("windows"), list(range(5)))


def compacted(pair: Pair) -> None:
    """A slow first copy of an idle topic with gaps and a short delete.retention.ms lacks nothing, also after a crash."""
    old, new = pair.start()
    old.create("prices", "cleanup.policy=compact", "delete.retention.ms=100", "segment.ms=100", "min.cleanable.dirty.ratio=0.01")
    writer = kafka.Producer(old.client | {"batch.size": 20_000})
    for number in range(600):
        writer.produce("prices", str(number), str(number // 2), headers={"padding": "x" * 2_000})
    writer.flush()
    until("the compaction", lambda: old.write("prices", [600], writer, key="last") and 598 not in old.read("prices"))

    pair.mirror("--rate=100KiB")
    until("the doubt", lambda: any(it["may_lack_deletions"] for it in new.status()["partitions"]))
    new.restart()
    expect("the doubt after a crash", new.status()["partitions"][0]["may_lack_deletions"], True)
    new.walser("mirror", "set", "old", "--rate=none")
    expect("the partition", [it["may_lack_deletions"] for it in new.walser("mirror", "promote", "--yes", "old")["partitions"]], [False])
    expect("the records", set(new.read("prices")), set(old.read("prices")))


def unusable(pair: Pair) -> None:
    """`create` refuses by name what the source can never give."""
    _, new = pair.start()
    refused(new.run("mirror", "create", "old", "--topics=*", "--acls"), "no authorizer")
    refused(new.run("mirror", "create", "old", "--topics=*", "--schemas"), "schema.registry.url")
    file = pair.sources / "old.properties"
    plain = file.read_text()
    for lines, words in (("security.protocol=SASL_SSL\nsasl.mechanism=GSSAPI", "GSSAPI"), ("ssl.crl.location=revoked.pem", "ssl.crl.location")):
        file.write_text(plain + lines)
        refused(new.run("mirror", "create", "old", "--topics=*"), words)


def start_issuer(pair: Pair) -> str:
    """Serves tokens for the client `admin`, and writes `keys.json` for the broker. Returns the URL."""
    def encoded(data: bytes) -> str:
        return base64.urlsafe_b64encode(data).decode().rstrip("=")

    def openssl(*words: str, given: bytes = b"") -> bytes:
        return subprocess.run(["openssl", *words], input=given, cwd=pair.work, capture_output=True, check=True).stdout

    openssl("genrsa", "-out", "issuer.key", "2048")
    modulus = bytes.fromhex(openssl("rsa", "-in", "issuer.key", "-noout", "-modulus").decode().partition("=")[2])
    key = {"kty": "RSA", "kid": "1", "alg": "RS256", "use": "sig", "n": encoded(modulus), "e": "AQAB"}
    (pair.work / "keys.json").write_text(json.dumps({"keys": [key]}))

    class Issuer(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            form = self.rfile.read(int(self.headers["content-length"])).decode()
            is_known = base64.b64decode(self.headers["authorization"].split()[1]).decode() == f"admin:{PASSWORD}"
            claims = {"sub": "admin", "iss": "issuer", "aud": form.partition("&scope=")[2], "exp": int(time.time()) + 600}
            signed = ".".join(encoded(json.dumps(it).encode()) for it in ({"alg": "RS256", "kid": "1"}, claims))
            token = f"{signed}.{encoded(openssl('dgst', '-sha256', '-sign', 'issuer.key', given=signed.encode()))}"
            self.send_response(200 if is_known else 401)
            self.end_headers()
            self.wfile.write(json.dumps({"access_token": token, "expires_in": 600} if is_known else {"error": "invalid_client"}).encode())

        def log_message(self, *_: object) -> None:
            pass

    server = pair.cleanup.enter_context(HTTPServer(("127.0.0.1", 0), Issuer))
    threading.Thread(target=server.serve_forever, daemon=True).start()
    pair.cleanup.callback(server.shutdown)
    return f"http://127.0.0.1:{server.server_port}/token"


def files(pair: Pair) -> None:
    """The same files work for a mirror and for a command: Java's and librdkafka's, with passwords and tokens."""
    old, new = pair.old, pair.new
    url = start_issuer(pair)
    old.nodes[0].settings |= {"sasl.oauthbearer.jwks.endpoint.url": f"file:{pair.work}/keys.json", "sasl.oauthbearer.expected.issuer": "issuer",
                              "sasl.oauthbearer.expected.audience": "kafka", "super.users": "User:admin",
                              "sasl.enabled.mechanisms": "PLAIN,SCRAM-SHA-512,OAUTHBEARER"}
    authority = old.start_secured()
    os.environ["SOURCE_PASSWORD"] = PASSWORD
    new.start()
    (pair.work / "password").write_text(f"{PASSWORD}\n")

    def attempts(name: str, lines: str) -> list[subprocess.CompletedProcess[str]]:
        file, address = pair.sources / f"{name}.properties", f"SASL_SSL://{old.brokers.bootstrap}"
        file.write_text(f"bootstrap.servers={address}\nsecurity.protocol=sasl_ssl\nssl.ca.location={authority}\n{lines}")
        command = [str(old.nodes[0].binary), "topic", "list", "-b", address, f"--command-config={file}"]
        return [new.run("mirror", "create", name, f"--topics={name}"), subprocess.run(command, capture_output=True, text=True, check=False)]

    oauth = f"sasl.mechanism=OAUTHBEARER\nsasl.oauthbearer.token.endpoint.url={url}\n"
    oidc = f"{oauth}sasl.oauthbearer.method=oidc\nsasl.oauthbearer.client.id=admin\nsasl.oauthbearer.client.secret="
    for name, lines in {"variable": "sasl.mechanisms=PLAIN\nsasl.username=admin\nsasl.password=${env:SOURCE_PASSWORD}",
                        "mounted": f'sasl.jaas.config=x required username="admin" password="${{dir:{pair.work}:password}}";',
                        "java": f'{oauth}sasl.jaas.config=x required clientId="admin" clientSecret="{PASSWORD}" scope="kafka";',
                        "librdkafka": f"{oidc}{PASSWORD}\nsasl.oauthbearer.scope=kafka"}.items():
        expect(f"the errors with the file {name}", [it.returncode and it.stderr for it in attempts(name, lines)], [0, 0])

    for lines, words in ((f"{oidc}wrong", "invalid_client"), (f"{oidc}{PASSWORD}\nsasl.oauthbearer.scope=other", "refuse")):
        for done in attempts("refused", lines):
            refused(done, words)
