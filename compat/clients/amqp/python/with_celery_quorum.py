"""Celery on quorum queues; see `apps.py`. A countdown passes through its chain of queues with lifetimes and dead letters."""

import subprocess
import sys
import tempfile
import time
from typing import Any

from celery import Celery, chord

FIRST, SECOND, NAME, *RESULTS = sys.argv[1:]
folder = tempfile.TemporaryDirectory()
app = Celery(NAME, broker=SECOND if RESULTS else FIRST, backend=f"file://{RESULTS[0] if RESULTS else folder.name}")
app.conf.update(task_default_queue=NAME, task_default_queue_type="quorum", task_default_exchange=NAME, task_default_routing_key=NAME,
                task_default_exchange_type="topic", task_acks_late=True, broker_transport_options={"confirm_publish": True})


def total(numbers: list[int]) -> int:
    """A plain task."""
    return sum(numbers)


def flaky(task: Any) -> int:
    """Succeeds at the third attempt. Three seconds take two queues, so a retry meets its own `x-death`."""
    if task.request.retries < 2:
        raise task.retry(countdown=3.5)
    return int(task.request.retries)


adding, retrying = app.task(total, name="total"), app.task(flaky, name="flaky", bind=True)
if RESULTS:
    app.worker_main(["--quiet", "worker", "--pool=threads", "--concurrency=2", f"--hostname={NAME}@localhost", "--loglevel=warning"])
    sys.exit()
worker = subprocess.Popen([sys.executable, *sys.argv, folder.name], stdout=sys.stderr)
try:
    assert adding.delay([1, 2]).get(timeout=60) == 3
    began = time.monotonic()
    later, again = adding.apply_async(([1],), countdown=3.5), retrying.delay()
    assert later.get(timeout=30) == 1 and time.monotonic() - began > 2, "the countdown was not kept"
    assert chord(adding.s([it, it]) for it in range(5))(adding.s()).get(timeout=30) == 20
    assert again.get(timeout=30) == 2
finally:
    worker.terminate()
    worker.wait()
print("ok")
