"""Calls and subscriptions through HTTP, and `walser service list` and `call`."""

import asyncio
import json
import time
from contextlib import closing
from http.client import HTTPConnection, HTTPResponse

from clients.nats.actors import unless_told_to_hang
from clients.nats.scene import Headers, Scene, count, scenario
from clients.nats.timed import EVERY, numbering_worker, until_quiet
from harness.lab import PATIENCE_SECONDS, expect


def send(scene: Scene, path: str, body: str | None = None, headers: Headers | None = None) -> HTTPResponse:
    """A POST to the next node, or a GET without a body."""
    connection = scene.cleanup.enter_context(closing(HTTPConnection("127.0.0.1", scene.port("http"), PATIENCE_SECONDS)))
    connection.request(
        "GET" if body is None else "POST", f"/api/v1/{path}", body, {"Content-Type": "application/json"} | (headers or {})
    )
    return connection.getresponse()


async def post(scene: Scene, subject: str, body: str, headers: Headers | None = None) -> str:
    """The reply, or the status if that is not 200."""
    response = await asyncio.to_thread(send, scene, f"call/{subject}", body, headers)
    return response.read().decode() if response.status == 200 else f"status {response.status}"


@scenario
async def http_call(scene: Scene) -> None:
    """A POST is a request, to a plain service or an actor. It gets 503 if it did not run, and 504 if that is unknown."""
    subjects = [scene.declare("--keyed --timeout 1s"), f"{scene.name}.not.declared"]
    expect("the outcomes without a worker", [await post(scene, it, "1") for it in subjects], ["status 503"] * 2)
    await scene.worker(unless_told_to_hang)
    expect("the replies", [await post(scene, it, '{"add": 1}') for it in subjects], ['{"add": 1}'] * 2)
    expect("the outcome if the worker hangs", await post(scene, subjects[0], "hang"), "status 504")


@scenario
async def http_repetition(scene: Scene) -> None:
    """`Idempotency-Key` makes a repeated POST safe at any node."""
    subject = scene.declare("--keyed --durable")
    await scene.worker(count)
    expect("the sums", [await post(scene, subject, "1", {"Idempotency-Key": it}) for it in "aaaba"], list("11121"))


@scenario
async def http_events(scene: Scene) -> None:
    """A stream of Server-Sent Events starts a timer and gets its values. Its end stops the timer."""
    def read() -> list[str]:
        with closing(send(scene, f"subscribe/{subject}")) as stream:
            expect(
                "the status and the type", (stream.status, stream.getheader("Content-Type", "")[:17]), (200, "text/event-stream")
            )
            values, end = list[str](), time.monotonic() + PATIENCE_SECONDS
            while len(values) < 3 and (line := stream.readline()):
                # The events `ready` and `idle` have an empty object.
                if line.startswith(b"data:") and (message := json.loads(line[5:])):
                    expect("the subject", message["subject"], subject)
                    values.append(str(message["payload"]))
                expect("whether the values take too long", time.monotonic() > end, False)
            return values

    subject = scene.declare(EVERY)
    worker = await numbering_worker(scene)
    expect("the values", await asyncio.to_thread(read), list("012"))
    scene.cleanup.close()
    await until_quiet(worker)


@scenario
async def command_line(scene: Scene) -> None:
    """`walser service list` shows a declaration until it is deleted. `call` prints the reply, or fails without a worker."""
    def is_listed() -> bool:
        return f'"{scene.name}.*"' in json.dumps(scene.lab.walser("service", "list"))

    subject = scene.declare("--keyed --durable")
    expect("whether the service is listed", is_listed(), True)
    expect("whether a call without a worker fails", bool(scene.lab.run("service", "call", subject, "1").returncode), True)
    await scene.worker(count)
    for total in ("12345", "24690"):
        done = await asyncio.to_thread(scene.lab.run, "service", "call", subject, "12345")
        expect(
            "the exit code and the output",
            (done.returncode, total if total in done.stdout else done.stdout + done.stderr),
            (0, total),
        )
    scene.delete()
    expect("whether the deleted service is listed", is_listed(), False)
