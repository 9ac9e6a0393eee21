"""A login for each device of a fleet: a bearer token for Walser, and a line in the password file of Mosquitto."""

import base64
import functools
import hashlib
import json
import time
from pathlib import Path

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from growth.devices import Login

PASSWORD = "a password for tests"
TOKEN_SECONDS = 7 * 24 * 3600
# The default of `mosquitto_passwd`.
MOSQUITTO_ITERATIONS = 101


def _encode(raw: bytes) -> str:
    return base64.urlsafe_b64encode(raw).decode().rstrip("=")


class Issuer:
    """Signs tokens with Ed25519. It remembers each signature, because signing costs as much as the rest of a device's visit."""

    def __init__(self) -> None:
        self._key, self._expiry = Ed25519PrivateKey.generate(), int(time.time()) + TOKEN_SECONDS
        self._header = _encode(b'{"alg":"EdDSA","kid":"1"}')
        self._signature_of = functools.cache(lambda user: self._key.sign(self._unsigned(user).encode()))

    def settings(self, keys_file: Path) -> dict[str, str]:
        """Writes the public key, and returns the settings of a node that trusts it."""
        key = {"kty": "OKP", "crv": "Ed25519", "kid": "1", "x": _encode(self._key.public_key().public_bytes_raw())}
        keys_file.write_text(json.dumps({"keys": [key]}), encoding="utf-8")
        return {"sasl.oauthbearer.jwks.endpoint.url": keys_file.as_uri(), "sasl.oauthbearer.expected.issuer": "fleet",
                "sasl.oauthbearer.expected.audience": "walser"}

    def login_of(self, user: str) -> Login:
        """As an MQTT client passes its token."""
        return Login("$bearer", f"{self._unsigned(user)}.{_encode(self._signature_of(user))}")

    def _unsigned(self, user: str) -> str:
        claims = f'{{"sub":"{user}","iss":"fleet","aud":"walser","exp":{self._expiry}}}'
        return f"{self._header}.{_encode(claims.encode())}"


def mosquitto_hash() -> str:
    """What follows a user's name in the password file. All users have this hash, and Mosquitto derives it anew for each login."""
    salt = bytes(12)
    derived = hashlib.pbkdf2_hmac("sha512", PASSWORD.encode(), salt, MOSQUITTO_ITERATIONS)
    return f"$7${MOSQUITTO_ITERATIONS}${base64.b64encode(salt).decode()}${base64.b64encode(derived).decode()}"
