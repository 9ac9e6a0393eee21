"""Runs all workers against one broker, through its restart and its kill.

A cluster restarts node by node, and the node that leads most partitions is killed. Other nodes die while flows run.

Owns: the workers' processes, how many work at once, their deadline, the barriers, and the second broker with
thousands of topics. A worker that dies counts as having reached every barrier, and its unfinished flows are red.
Every wait checks the deadline and whether the broker still runs.
"""

import json
import subprocess
import threading
import time

from harness import brokers, install, kills
from harness.report import plain

WORKER = install.ROOT / "compat" / "clients" / "kafka" / "worker.py"
FILL = install.ROOT / "compat" / "harness" / "fill.py"
FILL_SECONDS_MAX = 300
# How many clients work at once. A client that waits at a barrier makes room for another.
AT_ONCE_MAX = 10
# How long pumps write fast before the broker is stopped.
HURRY_SECONDS = 1.0


class Worker:
    """One client's process."""

    def __init__(self, client, command, log, take):
        self.client = client
        self.shared = {}
        # How many barriers it has reached.
        self.reached = 0
        self.over = False
        self._take = take
        with open(log, "wb") as errors:
            self.process = subprocess.Popen(
                command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=errors, text=True,
                env=brokers.environment(), start_new_session=True,
            )
        threading.Thread(target=self._listen, daemon=True).start()

    def _listen(self):
        for line in self.process.stdout:
            event = json.loads(line)
            if event["event"] == "barrier":
                self.shared = event["shared"]
                self.reached += 1
            else:
                self._take(self.client, event)
        self.process.wait()
        self.over = True

    def done(self, barrier):
        """Whether it has reached this barrier or has ended."""
        return self.over or self.reached >= barrier

    def tell(self, answer):
        """Sends it a line; an answer lets it pass the barrier."""
        try:
            self.process.stdin.write(json.dumps(answer) + "\n")
            self.process.stdin.flush()
        except OSError:
            pass  # it has died, and its flows are red

    def kill(self):
        """Kills it and the programs it started."""
        if self.process.poll() is None:
            brokers.kill_group(self.process)


class Session:
    """One run."""

    def __init__(self, broker, crowd, results, work, seconds_max, say):
        self.broker = broker
        # The second broker, or None if no flow needs it.
        self.crowd = crowd
        self.crowd_problem = None
        self.results = results
        self.work = work
        self.ends = time.monotonic() + seconds_max
        self.say = say
        self.lock = threading.Lock()
        self.workers = []

    def _take(self, client, event):
        with self.lock:
            self.results.take(client, event)
        if event["event"] == "check" and not event["ok"]:
            self.say(f"  ✗ {client}: {event['row']}: {plain(event['detail'])}")
        elif event["event"] == "broke":
            self.say(f"  ✗ {client}: {event['flow']}: {plain(event['detail'])}")
        elif event["event"] == "again":
            self.say(f"  ↻ {client}: {event['kind']} {event['name']}: {plain(event['detail'])}")
        elif event["event"] == "flow" and event["seconds"] >= 0.01:
            self.say(f"    {client}: {event['flow']} {'done' if event['ended'] else 'waits'} ({event['seconds']} s)")

    def _wait(self, condition, what):
        """Waits until `condition()`; returns what went wrong, or None."""
        while not condition():
            if self.broker.ended() is not None:
                return f"the broker ended by itself with code {self.broker.ended()}:\n{self.broker.tail()}"
            if time.monotonic() > self.ends:
                return f"{what} before the deadline of the run"
            time.sleep(0.05)
        return None

    def _in_turns(self, starts, barrier):
        """Starts the next part of each worker, a few at once, and waits until all have reached the barrier."""
        starts, at_work = list(starts), []
        while starts or at_work:
            while starts and len(at_work) < AT_ONCE_MAX:
                at_work.append(starts.pop(0)())
            slow = ", ".join(worker.client for worker in at_work)
            problem = self._wait(lambda: any(worker.done(barrier) for worker in at_work),
                                 f"{slow} did not reach barrier {barrier}")
            if problem:
                return problem
            at_work = [worker for worker in at_work if not worker.done(barrier)]
        return None

    def _starter(self, client, prefix, base_ms):
        def start():
            command = [str(install.python_of(client)), str(WORKER), "--client", client, "--bootstrap", self.broker.bootstrap,
                       "--prefix", prefix, "--base-ms", str(base_ms), "--work", str(self.work),
                       "--broker", self.broker.name, "--nodes", str(self.broker.size), "--binary", str(brokers.Broker.binary)]
            for flow in self.results.flows:
                command += ["--flow", flow]
            log = self.work / "logs" / f"{client}.log"
            self.workers.append(Worker(client, command, log, self._take))
            return self.workers[-1]

        return start

    def _go_on(self, answers=lambda worker: {}):
        """Functions that let the workers pass a barrier, each with its answer."""
        def release(worker):
            worker.tell(answers(worker))
            return worker

        return [lambda worker=worker: release(worker) for worker in self.workers]

    def _hurry(self, fast):
        """Makes pumps write fast, and waits a moment; or slows them down again."""
        if "pump" in self.results.flows:
            for worker in self.workers:
                worker.tell({"hurry": fast})
            time.sleep(HURRY_SECONDS if fast else 0)

    def _again(self, node, end, what):
        """Stops the broker, or a node, while pumps write fast, and starts it again on the same data."""
        self._hurry(True)
        self.say(f"    {what} {node.title}")
        end()
        self._hurry(False)
        self.say(f"    it answers again after {node.start() * 1000:.0f} ms")
        self.broker.settle()

    def _under_kills(self, starts, barrier):
        """The same as `_in_turns`; if the broker is a cluster, its nodes are killed one after the other meanwhile."""
        if self.broker.size == 1:
            return self._in_turns(starts, barrier)
        with kills.Kills(self.broker, self.say) as going_on:
            problem = self._in_turns(starts, barrier)
        return problem or going_on.problem

    def _fill(self):
        """Starts the second broker and creates its topics, while the clients run their first part."""
        try:
            self.crowd.start()
            done = subprocess.run([str(install.PYTHON), str(FILL), self.crowd.bootstrap], timeout=FILL_SECONDS_MAX,
                                  stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
                                  env=brokers.environment(), check=False)
            if done.returncode != 0:
                self.crowd_problem = f"creating thousands of topics: {done.stdout.decode(errors='replace')[-500:]}"
        except (brokers.BrokerFault, OSError, subprocess.TimeoutExpired) as error:
            self.crowd_problem = f"the broker with thousands of topics: {error}"

    def run(self, prefix, base_ms):
        """Runs the flows; returns a problem that is not in a cell, or None."""
        (self.work / "logs").mkdir(parents=True, exist_ok=True)
        filling = threading.Thread(target=self._fill, daemon=True)
        if self.crowd is not None:
            filling.start()
        try:
            problem = self._parts(prefix, base_ms, filling)
        except brokers.BrokerFault as error:
            problem = str(error)
        finally:
            for worker in self.workers:
                worker.kill()
            if self.crowd is not None:
                self.crowd.kill()
        return problem

    def _parts(self, prefix, base_ms, filling):
        """The parts of a run, with the restart and the kill between them."""
        # The slowest client starts first.
        clients = sorted(self.results.clients, key=lambda client: client != "kafka-tools")
        problem = self._under_kills([self._starter(client, prefix, base_ms) for client in clients], 1)
        problem = problem or self._in_turns(self._go_on(), 2) or self._in_turns(self._go_on(), 3)
        if problem is None and self.crowd is not None:
            problem = self._wait(lambda: not filling.is_alive(), "thousands of topics were not created")
            problem = problem or self.crowd_problem
        if problem:
            return problem
        if self.broker.restarts:
            # The flows after the restart check that unknown topics stay unknown.
            self.broker.settings["auto.create.topics.enable"] = "false"
            for node in self.broker.each():
                self._again(node, node.stop, "restarting")
        written = {worker.client: worker.shared.get("codec_topics", []) for worker in self.workers}
        problem = self._in_turns(self._go_on(lambda worker: {
            "peers": {client: topics for client, topics in written.items() if client != worker.client and topics},
            "crowd": self.crowd.bootstrap if self.crowd is not None else None,
        }), 4)
        problem = problem or self._in_turns(self._go_on(), 5) or self._in_turns(self._go_on(), 6)
        if problem:
            return problem
        if self.broker.restarts and "pump" in self.results.flows:
            node = self.broker.leading()
            self._again(node, node.kill, "killing")
        for release in self._go_on():
            release()
        return self._wait(lambda: all(worker.over for worker in self.workers), "some clients did not end")
