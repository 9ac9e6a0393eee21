"""Mailpit, a real SMTP server: installs and starts it, reads its mails, and makes it answer with errors."""

import email
import email.policy
import json
import subprocess
from contextlib import ExitStack, closing
from email.message import EmailMessage
from http.client import HTTPConnection
from pathlib import Path
from typing import Any
from urllib.parse import quote

from harness import brokers, install
from harness.lab import PATIENCE_SECONDS, expect, from_conda, until

PIN = "mailpit=1.30.1"
USER, PASSWORD = "school", "the-password-for-mail"


def program() -> Path:
    """Installs Mailpit."""
    return from_conda(PIN) / "bin" / "mailpit"


def demand_tls_and_login(work: Path, tls: str) -> list[str]:
    """Writes `ca.pem`, a certificate for the loopback address and a password file. Returns Mailpit's flags for them."""
    install.need("openssl", "openssl")
    new = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-days", "2"]
    install.run("a CA", [*new, "-subj", "/CN=CA for tests", "-keyout", "ca.key", "-out", "ca.pem"], cwd=work)
    install.run("a certificate", [*new, "-subj", "/CN=mail", "-keyout", "mail.key", "-out", "mail.pem", "-CA", "ca.pem",
                                  "-CAkey", "ca.key", "-addext", "subjectAltName=IP:127.0.0.1",
                                  "-addext", "basicConstraints=critical,CA:FALSE"], cwd=work)
    (work / "passwords").write_text(f"{USER}:{PASSWORD}\n")
    return ["--smtp-tls-cert=mail.pem", "--smtp-tls-key=mail.key", f"--smtp-require-{tls}", "--smtp-auth-file=passwords"]


class Mailpit:
    """One process, which `cleanup` ends. If `tls` is `starttls` or `tls`, it demands that and a login."""

    def __init__(self, work: Path, cleanup: ExitStack, tls: str = "") -> None:
        work.mkdir(parents=True)
        self.work, self.port, self._http = work, brokers.free_port(), brokers.free_port()
        self.url = f"{'smtps' if tls == 'tls' else 'smtp'}://127.0.0.1:{self.port}"
        command = [str(program()), f"--listen=127.0.0.1:{self._http}", f"--smtp=127.0.0.1:{self.port}", "--disable-version-check",
                   "--smtp-disable-rdns", "--enable-chaos", "--max=0", "--database=mails.db",
                   *(demand_tls_and_login(work, tls) if tls else [])]
        with (work / "mailpit.log").open("wb") as log:
            process = cleanup.enter_context(subprocess.Popen(command, cwd=work, stdin=subprocess.DEVNULL, stdout=log, stderr=log))
        cleanup.callback(process.kill)
        until("Mailpit's ports", lambda: brokers.listening(self.port) and brokers.listening(self._http))

    def _ask(self, method: str, path: str, body: object = None) -> bytes:
        with closing(HTTPConnection("127.0.0.1", self._http, PATIENCE_SECONDS)) as connection:
            connection.request(method, f"/api/v1/{path}", None if body is None else json.dumps(body))
            response = connection.getresponse()
            expect(f"Mailpit's answer to {path}", response.status, 200)
            return response.read()

    def summaries(self, address: str) -> list[dict[str, Any]]:
        """What Mailpit lists about the mails to an address, oldest first."""
        found = json.loads(self._ask("GET", f"search?limit=10000&query={quote(f'to:{address}')}"))["messages"]
        return [it for it in found[::-1] if address in [to["Address"] for to in it["To"]]]

    def raw(self, address: str) -> list[bytes]:
        """The mails to an address as they arrived."""
        return [self._ask("GET", f"message/{it['ID']}/raw") for it in self.summaries(address)]

    def mails(self, address: str) -> list[EmailMessage]:
        """The mails to an address."""
        return [email.message_from_bytes(it, policy=email.policy.default) for it in self.raw(address)]

    def fail(self, step: str = "", code: int = 451) -> None:
        """Answers each `Sender` or `Recipient` with this code from now on. Without a step, it ends the errors."""
        self._ask("PUT", "chaos", {step: {"ErrorCode": code, "Probability": 100}} if step else {})


def body_of(mail: EmailMessage, kind: str = "plain") -> str:
    """The decoded part of a mail that is `plain` or `html`. Empty if it has none."""
    part = mail.get_body((kind,))
    return str(part.get_content()) if part else ""
