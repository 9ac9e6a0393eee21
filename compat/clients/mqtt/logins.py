"""Logins with a token, and logins by the thousand."""

import base64
import json
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor

from clients.mqtt.lab import Lab
from clients.mqtt.packets import expect
from clients.mqtt.rights import BAD_PASSWORD, NOT_AUTHORIZED, PASSWORD, knock, start


def encode(raw: bytes) -> str:
    """A part of a token."""
    return base64.urlsafe_b64encode(raw).decode().rstrip("=")


def tokens(lab: Lab) -> None:
    """A token of the issuer logs its subject in, until it expires. No other token does."""
    def openssl(words: str, given: str = "") -> str:
        return subprocess.check_output(["openssl", *words.split()], input=given, text=True, cwd=lab.work)

    def sign(key: str = "issuer", **changes: str | int) -> str:
        claims = {"sub": "device", "iss": "example", "aud": "walser", "exp": int(time.time()) + 3600} | changes
        signed = ".".join(encode(json.dumps(part).encode()) for part in ({"alg": "RS256", "kid": "1"}, claims))
        signature = openssl(f"dgst -sha256 -hex -sign {key}.key", signed).split()[-1]
        return f"{signed}.{encode(bytes.fromhex(signature))}"

    lab.work.mkdir(parents=True, exist_ok=True)
    for key in ("issuer", "other"):
        openssl(f"genrsa -out {key}.key")
    modulus = bytes.fromhex(openssl("rsa -in issuer.key -noout -modulus").partition("=")[2])
    keys = lab.work / "keys.json"
    keys.write_text(json.dumps({"keys": [{"kty": "RSA", "kid": "1", "n": encode(modulus), "e": "AQAB"}]}))
    oauth = {"jwks.endpoint.url": keys.as_uri(), "expected.issuer": "example", "expected.audience": "walser", "clock.skew.seconds": "0"}
    for node in lab.nodes:
        node.settings |= {f"sasl.oauthbearer.{name}": value for name, value in oauth.items()} | {"super.users": "User:admin"}
    tls = start(lab)
    lab.walser("acl", "allow", "device", "--write", "--mqtt", "%u/#")
    time.sleep(1)

    wrong = (sign("other"), sign(iss="other"), sign(aud="other"), sign(exp=int(time.time()) - 60), "", PASSWORD)
    expect("reasons", [knock(lab, tls, "x", "$bearer", it).connack.reason for it in wrong], [BAD_PASSWORD] * len(wrong))
    end = int(time.time()) + 8
    device = knock(lab, tls, "x", "$bearer", sign(exp=end))
    expect("reasons", [device.connack.reason, *map(device.publish, ("device/temp", "other/temp"))], [0, 0, NOT_AUTHORIZED])
    time.sleep(max(0, end + 1 - time.time()))
    device.send(device.message("device/temp", b"late"))
    device.is_ended(NOT_AUTHORIZED)


def storm(lab: Lab) -> None:
    """All of 3,000 devices log in, 300 at a time. Meanwhile a Kafka client logs in and produces, again and again."""
    tls = start(lab)
    lab.walser("user", "create", "device", "--password-stdin", stdin=PASSWORD)
    lab.walser("acl", "allow", "device", "--read", "--write", "--mqtt", "dev/%c/#")
    lab.walser("topic", "create", "orders")
    time.sleep(1)

    def visit(number: int) -> int:
        device = knock(lab, tls, str(number), "device", is_clean=False, properties=[("expiry", 300)])
        device.close()
        return device.connack.reason

    with ThreadPoolExecutor(301) as pool:
        reasons, rounds = pool.submit(lambda: set(pool.map(visit, range(3000)))), []
        while not reasons.done():
            began = time.monotonic()
            lab.walser("topic", "produce", "orders", stdin="paid\n")
            rounds.append(time.monotonic() - began)
    expect("reasons", reasons.result(), {0})
    expect("whether the Kafka client got through more than once", len(rounds) > 1, True)
    print(f"the Kafka client took {max(rounds):.2f} s at most, in {len(rounds)} rounds over {sum(rounds):.0f} s")
