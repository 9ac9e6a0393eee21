"""The way of the small protocol in `examples/lines`."""

import socket
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from faults.contract import logins
from faults.contract.lane import ANSWER_SECONDS, Adapter
from faults.contract.ways.table import LINES_PORT


@contextmanager
def connected(host: str) -> Iterator[Callable[[str], str]]:
    """A function that sends a line, and returns its answer. It raises OSError for an error."""
    with socket.create_connection((host, LINES_PORT), ANSWER_SECONDS) as connection, connection.makefile("rb") as answers:
        def ask(line: str) -> str:
            connection.sendall(f"{line}\n".encode())
            answer = answers.readline().decode().rstrip("\n")
            if not answer:
                raise ConnectionError("the connection has ended")
            if answer.startswith("ERROR"):
                raise PermissionError(answer)
            return answer

        ask(f"LOGIN {logins.own().user} {logins.PASSWORD}")
        yield ask


class Lines(Adapter):
    """Sends and receives one message at a time."""

    def write(self, host: str) -> None:
        with connected(host) as ask:
            for message in self.outbox.messages(host):
                try:
                    ask(f"SEND {self.name} {message.sized().decode()}")
                    self.outbox.acknowledged()
                except PermissionError:
                    if not message.is_forbidden:
                        raise
                    self.outbox.refused()

    def read(self, host: str) -> None:
        with connected(host) as ask:
            self.inbox.opened()
            while self.inbox.stays(host):
                if (answer := ask(f"RECEIVE {self.name} {self.name}")) != "EMPTY":
                    _, offset, body = answer.split(" ", 2)
                    self.inbox.got(body, offset)
                    ask(f"ACK {self.name} {self.name} {offset}")
                    self.inbox.settled(body)
