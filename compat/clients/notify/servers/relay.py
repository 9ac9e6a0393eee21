"""Passes SMTP through to Mailpit, and runs a scenario's script around the answer to the final dot."""

import re
import socket
import threading
from contextlib import ExitStack, suppress
from io import BufferedIOBase
from socketserver import StreamRequestHandler, ThreadingTCPServer

from clients.notify.servers.script import Reply, Script
from harness.ports import free_port


def read_answer(server: BufferedIOBase) -> bytes:
    """All lines of one answer."""
    lines = [server.readline()]
    while lines[-1][3:4] == b"-":
        lines.append(server.readline())
    return b"".join(lines)


class Relay:
    """The script's user is the part of the recipient before the `@`. Mailpit has the mail when `before` runs."""

    def __init__(self, target_port: int, cleanup: ExitStack) -> None:
        self.script = Script()
        relay = self

        class Handler(StreamRequestHandler):
            def handle(self) -> None:
                with suppress(OSError), socket.create_connection(("127.0.0.1", target_port)) as target:
                    relay._pass(self, target)

        port = free_port()
        self.url = f"smtp://127.0.0.1:{port}"
        server = cleanup.enter_context(ThreadingTCPServer(("127.0.0.1", port), Handler))
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        cleanup.callback(server.shutdown)

    def _pass(self, client: StreamRequestHandler, target: socket.socket) -> None:
        with target.makefile("rb") as answers:
            user, answer = "", read_answer(answers)
            client.wfile.write(answer)
            while line := client.rfile.readline():
                lines, is_mail = [line], answer.startswith(b"354")
                while is_mail and lines[-1] != b".\r\n":
                    lines.append(client.rfile.readline())
                    if not lines[-1]:
                        return
                if recipient := re.match(rb"RCPT TO:<(.*)@", line):
                    user = recipient[1].decode()
                target.sendall(b"".join(lines))
                answer = read_answer(answers)
                reply = self.script.next(user) if is_mail else Reply()
                reply.before()
                if reply.is_lost:
                    return
                try:
                    client.wfile.write(answer)
                finally:
                    reply.after()
