"""The program for Celery; see `apps.py`. It starts itself again as a worker, with mingle, gossip and remote control."""

import subprocess
import sys
import time
from typing import Any

from celery import Celery

FIRST, SECOND, NAME, *ROLE = sys.argv[1:]
app = Celery(NAME, broker=SECOND if ROLE else FIRST, backend="rpc://")
app.conf.update(task_default_queue=NAME, task_acks_late=True, broker_transport_options={"confirm_publish": True})


def add(left: int, right: int) -> int:
    """A plain task."""
    return left + right


def flaky(task: Any) -> int:
    """Succeeds at the third attempt."""
    if task.request.retries < 2:
        raise task.retry(countdown=0.2)
    return int(task.request.retries)


adding, retrying = app.task(add, name="add"), app.task(flaky, name="flaky", bind=True)
if ROLE:
    app.worker_main(["--quiet", "worker", "--pool=threads", "--concurrency=2", f"--hostname={NAME}@localhost", "--loglevel=warning"])
    sys.exit()
worker = subprocess.Popen([sys.executable, *sys.argv, "worker"], stdout=sys.stderr)
try:
    results = [adding.delay(it, it) for it in range(20)]
    assert [it.get(timeout=40) for it in results] == list(range(0, 40, 2))
    began = time.monotonic()
    # The worker holds these unacknowledged. They are more than its prefetch of 8.
    later = [adding.apply_async((it, 1), countdown=2) for it in range(12)]
    assert [it.get(timeout=20) for it in later] == list(range(1, 13))
    assert time.monotonic() - began > 1.9, "the countdown was not kept"
    assert retrying.delay().get(timeout=20) == 2
    assert app.control.ping(timeout=10, limit=1) == [{f"{NAME}@localhost": {"ok": "pong"}}], "no answer to a ping"
finally:
    worker.terminate()
    worker.wait()
print("ok")
