"""Logins, permissions, and the protection from other web pages."""

import base64
import json
import re
import socket
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from clients.http_api.lab import Api, ApiNode, Start, eventually
from clients.http_api.test_admin import letter
from harness import brokers

pytestmark = pytest.mark.ci

SECURE = ["--secure", "admin.password=admin-secret", "http.listeners=https://127.0.0.1:0"]


@pytest.fixture(scope="module")
def admin(start: Start) -> ApiNode:
    node = start(*SECURE)
    node.session.auth, node.session.verify = ("admin", "admin-secret"), str(next(node.data.rglob("ca.pem")))
    return node


def user(admin: ApiNode, name: str) -> Api:
    admin(f"PUT users/{name}", {"password": "secret"})
    return Api(admin.url, (name, "secret"), str(admin.session.verify))


def allow(admin: ApiNode, who: str, action: str, kind: str, name: str) -> dict[str, str]:
    rule = {"principal": f"User:{who}", "host": "*", "permission": "allow", "action": action, "resource_type": kind,
            "name": name, "pattern": "literal"}
    admin("POST acls", rule)
    return rule


def guarded_routes(api: Api) -> Iterator[tuple[str, str]]:
    """Each route with what it needs. All names in the path are `1`."""
    for path, operations in api("GET openapi.json")["paths"].items():
        for method, operation in operations.items():
            if not re.search(r"(session|livez|readyz|\.json|widget\.js|unsubscribe/.*)$", path):
                yield f"{method.upper()} {re.sub('{[a-z]+}', '1', path)}", operation["description"]


def test_every_route_needs_its_permission(admin: ApiNode) -> None:
    nobody, app = Api(admin.url, None, str(admin.session.verify)), user(admin, "app")
    for line, need in guarded_routes(nobody):
        nobody(line, status=401)
        for action, kind in re.findall(r"(\S+) on the (\w+)", need):
            app(line, status=403)
            rule = allow(admin, "app", action, kind, "1")
            app(line, status=400, unknown="1")
            assert admin.send("DELETE acls", params=rule).ok


def test_names_outside_the_path_are_checked(admin: ApiNode) -> None:
    eve = user(admin, "eve")
    for topic in ["private", "mine"]:
        admin.create(topic)
    admin.produce("private", [{"value": "hidden"}])
    for group in ["mine", "private"]:
        admin(f"POST groups/{group}/reset", {"to": "start", "topic": "private"})
    for rule in ["all topic mine", "all group mine", "describe cluster -", "write topic new"]:
        allow(admin, "eve", *rule.split())
    eve.produce("mine", [letter("private", 0, "forged")])
    for path in ["topics", "groups", "groups/mine", "health", "backlogs", "/metrics?view=partitions",
                 "/metrics?view=kafka_exporter"]:
        assert "private" in admin.send(f"GET {path}").text
        assert "private" not in eve.send(f"GET {path}").text
    eve("POST topics", {"name": "new"}, 403)
    eve("POST topics/new/records", {"records": [{}]}, 403)
    eve("POST groups/mine/reset", {"to": "end", "topic": "private"}, 403)
    eve("PATCH groups/mine/settings", {"changes": {"errors.deadletterqueue.topic.name": "dlq.other"}}, 403)
    eve("POST dead-letters/mine/discard", {}, 403)
    allow(admin, "eve", "write", "topic", "walser-dlq-settled")
    assert eve("GET dead-letters/mine/letters")["items"][0]["record"] is None
    eve("POST dead-letters/mine/redrive", {"to": "mine"}, 403)
    allow(admin, "eve", "read", "topic", "private")
    eve("POST dead-letters/mine/redrive", {}, 403)
    assert eve("POST dead-letters/mine/redrive", {"to": "mine"})["settled"] == 1
    assert [admin("GET acls/test", principal="User:eve", action=it, resource_type="topic", name="private")["allowed"]
            for it in ["read", "write"]] == [True, False]
    eventually(lambda: any("SettleLetters" in it.read_text() for it in admin.data.rglob("audit*")))


def test_logins_and_streams_end(admin: ApiNode) -> None:
    program, browser = user(admin, "ann"), Api(admin.url, None, str(admin.session.verify))
    admin.create("news")
    rule = allow(admin, "ann", "read", "topic", "news")
    browser("POST session", {"user": "ann", "password": "wrong"}, 401)
    cookie = browser.send("POST session", json={"user": "ann", "password": "secret"}).headers["set-cookie"]
    assert cookie.endswith("; HttpOnly; SameSite=Strict; Secure")
    assert browser("GET session") == {"login_required": True, "user": "ann"}
    streams = [it.follow("news/follow") for it in [browser, program]]
    browser("DELETE session")
    assert browser.send("GET topics", headers={"Cookie": cookie.split(";")[0]}).status_code == 401
    admin.send("DELETE acls", params=rule)
    assert [next(it)[2]["code"] for it in streams] == ["login_required", "denied"]
    admin("PUT users/ann", {"password": "another"})
    program("GET topics", status=401)
    admin("DELETE users/ann")
    assert "ann" not in [it["name"] for it in admin("GET users")["items"]]


def test_a_token_logs_in_until_it_expires(start: Start, tmp_path: Path) -> None:
    def encode(raw: bytes) -> str:
        return base64.urlsafe_b64encode(raw).decode().rstrip("=")

    def openssl(line: str, given: str = "") -> bytes:
        return subprocess.check_output(["openssl", *line.split()], input=given.encode(), cwd=tmp_path)

    def status(name: str, key: str, seconds: int) -> int:
        claims = {"sub": name, "iss": "example", "aud": "walser", "exp": int(time.time()) + seconds}
        signed = ".".join(encode(json.dumps(part).encode()) for part in ({"alg": "RS256", "kid": "1"}, claims))
        signature = encode(openssl(f"dgst -sha256 -sign {key}", signed))
        return node.send("GET cluster", headers={"Authorization": f"Bearer {signed}.{signature}"}).status_code

    for key in ["issuer", "other"]:
        openssl(f"genrsa -out {key} 2048")
    modulus, keys = openssl("rsa -in issuer -noout -modulus").decode().partition("=")[2], tmp_path / "keys.json"
    keys.write_text(json.dumps({"keys": [{"kty": "RSA", "kid": "1", "n": encode(bytes.fromhex(modulus)), "e": "AQAB"}]}))
    node = start("--secure", "super.users=User:admin", f"sasl.oauthbearer.jwks.endpoint.url={keys.as_uri()}",
                 "sasl.oauthbearer.expected.issuer=example", "sasl.oauthbearer.expected.audience=walser")
    tokens = [("admin", "issuer", 600), ("app", "issuer", 600), ("admin", "other", 600), ("admin", "issuer", -600)]
    assert [status(*it) for it in tokens] == [200, 403, 401, 401]


def test_quotas_hold_a_producer_back(admin: ApiNode) -> None:
    quota = {"user": "<default>", "kind": "producer_byte_rate", "value": 1000}
    admin("PUT quotas", quota)
    assert admin("GET quotas")["items"] == [quota]
    eventually(lambda: admin.send("POST topics/slow/record", data=bytes(1500)).elapsed.total_seconds() > 1)
    admin("PUT quotas", quota | {"value": None})
    assert admin("GET quotas")["items"] == []


def test_any_node_of_a_protected_cluster_answers(start: Start) -> None:
    first = start(*SECURE)
    token = subprocess.check_output([brokers.Broker.binary, "cluster", "token", f"--data-dir={first.data}"], text=True)
    last = [start(f"--join={token.strip()}", SECURE[-1]) for _ in range(2)][-1]
    last.session.auth, last.session.verify = ("admin", "admin-secret"), str(next(first.data.rglob("ca.pem")))
    last.create("t", 3)
    last.produce("t", [{"value": n, "partition": n} for n in range(3)])
    assert sorted(last.search("t")) == ["0", "1", "2"]
    last("POST groups/g/reset", {"to": "start", "topic": "t"})
    eventually(lambda: last("GET cluster")["lag"] == 3)
    user(last, "app")("GET topics/t/records", status=403)


def test_other_pages_reach_nothing(start: Start) -> None:
    node = start("http.allowed.origins=https://app.test", "http.path.prefix=walser/")
    for line, _ in guarded_routes(node):
        for headers in [{"Host": "other.test"}, {"Origin": "https://other.test"}, {"Sec-Fetch-Site": "same-site"}]:
            # Any page may use the routes of an end user, because they need that user's token.
            wanted = "login_required" if re.search(r"/notify/me(/|$)", line) else "foreign_origin"
            assert node.send(line, headers=headers).json()["error"]["code"] == wanted, line
    for line in ["OPTIONS topics", "GET topics"]:
        listed = node.send(line, headers={"Origin": "https://app.test"})
        assert (listed.ok, listed.headers["access-control-allow-origin"]) == (True, "https://app.test")
    page = node.session.get(node.url.rstrip("/"))
    assert page.url.endswith("/walser/") and "frame-ancestors 'none'" in page.headers["content-security-policy"]
    assert node.send("GET /", headers={"If-None-Match": page.headers["etag"]}).status_code == 304


def test_a_network_address_needs_protection(start: Start) -> None:
    for options in [["http.listeners=https://0.0.0.0:0"], ["--secure", "http.listeners=0.0.0.0:0"]]:
        with pytest.raises(AssertionError, match="other machines could reach it"):
            start(*options)


def test_the_advertised_address_need_not_work(start: Start) -> None:
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        node = start(f"advertised.listeners=PLAINTEXT://127.0.0.1:{closed.getsockname()[1]}")
        node.produce("t", [{"value": "v"}])
        node("POST groups/g/reset", {"to": "start", "topic": "t"})
        assert (node.search("t"), node("GET groups/g")["lag"]) == (["v"], 1)
