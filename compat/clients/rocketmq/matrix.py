"""What every official client has to do, while a Kafka client reads and writes the same topic."""

from clients.rocketmq import apps
from clients.rocketmq.lab import Lab, expect, now_ms, until


class App:
    """A running application."""

    def __init__(self, lab: Lab, client: str, topic: str, keys: tuple[str, str] = ("anyone", "anything")) -> None:
        self.process = lab.spawn(topic, [*apps.command(client, lab.work), lab.endpoints_for(client), topic, *keys])
        self.asked = 0

    def attempt(self, *commands: str) -> list[str]:
        """Runs commands, and returns their failures."""
        self.process.tell("\n".join(commands))
        self.asked += len(commands)
        until(f"an answer to {commands[-1]}", lambda: len(self.process.lines("done", "failed ")) >= self.asked)
        return [" ".join(it) for it in self.process.lines("done", "failed ")[-len(commands):] if it != ["done"]]

    def do(self, *commands: str) -> None:
        """Runs commands that have to succeed."""
        expect(f"failures of {commands}", self.attempt(*commands), [])

    def insist(self, command: str) -> None:
        """Repeats a command until it succeeds."""
        until(command, lambda: not self.attempt(command))

    def got(self, group: str, wanted: list[str]) -> list[list[str]]:
        """Waits until a group has got these bodies. Returns body, attempt, time and details of each delivery."""
        def probe() -> list[list[str]]:
            lines = [line[2:] for line in self.process.lines(f"got {group} ")]
            bodies = [line[0] for line in lines]
            return lines if all(bodies.count(it) >= wanted.count(it) for it in wanted) else []
        return until(f"{group} to get {wanted}", probe)


def consumers(client: str) -> dict[str, str]:
    """Groups with their kinds of consumer. The released Rust client has only the simple one."""
    pushed = {} if client == "rust" else {f"{client}-push": "push", f"{client}-fifo": "push"}
    return {f"{client}-simple": "simple"} | pushed


def types(lab: Lab, client: str) -> None:
    """Every type of message, retries and dead letters, for simple, push and FIFO consumers."""
    topic = f"types-{client}"
    app = App(lab, client, topic)
    kinds = consumers(client)
    for group, kind in kinds.items():
        order = "fifo" if group.endswith("fifo") else "concurrent"
        lab.configure(group, {"share.delivery.count.limit": "3", "rocketmq.consume.order": order})
        app.do(f"{kind} {group} {topic}")
    ordered = ["first", "flaky", "third", "fourth"]
    app.do("normal poison", "commit committed", "rollback undone")
    due = (now_ms() // 1000 + 6) * 1000
    newer = ["normal urgent"] if client == "rust" else [f"recall recalled {due}", "priority urgent 9"]
    app.do(*newer, f"delay delayed {due}", "normal plain",
           "orphan undone-orphan", "orphan checked", *(f"fifo {body} line" for body in ordered))
    lab.produce(topic, "kafka")
    sent = [*ordered, "poison", "committed", "delayed", "plain", "urgent", "checked", "kafka"]
    for group in kinds:
        wanted = [*sent, "flaky", "poison", "poison"]
        got = app.got(group, wanted)
        expect(f"deliveries to {group}", sorted(it[0] for it in got), sorted(wanted))
        expect(f"order in {group}", [it[0] for it in got if it[0] in ordered], [*ordered[:2], *ordered[1:]])
        expect("tag, key and property", {it[3] for it in got}, {"t/k/v"})
        expect("early deliveries", [it for it in got if it[0] == "delayed" and int(it[2]) < due], [])
        if not group.endswith("fifo"):
            expect("attempts", [it[1] for it in got if it[0] == "poison"], ["1", "2", "3"])
        app.do(f"simple {group}-dead %DLQ%{group}")
        app.got(f"{group}-dead", ["poison"])
        expect("dead letters for Kafka", lab.values(f"dlq.{group}"), ["poison"])
    expect("records for Kafka", lab.values(topic), sorted(sent))
    app.process.kill()


def failover(lab: Lab, client: str) -> None:
    """One application goes on while each node is killed in turn, and one is stopped cleanly."""
    topic, sent = f"failover-{client}", list[str]()
    app, groups = App(lab, client, topic), dict(list(consumers(client).items())[:2])
    app.do(*(f"{kind} {group} {topic}" for group, kind in groups.items()))
    for turn, node in enumerate([*lab.nodes, lab.nodes[0]]):
        for command in (f"delay late{turn} {now_ms() + 3000}", f"fifo line{turn}a line", f"orphan open{turn}"):
            app.insist(command)
        (node.kill if turn < len(lab.nodes) else node.stop)()
        if len(lab.nodes) == 1:
            node.start()
        for command in (f"fifo line{turn}b line", f"commit paid{turn}", "rollback undone"):
            app.insist(command)
        lab.produce(topic, f"kafka{turn}")
        sent += [f"late{turn}", f"line{turn}a", f"line{turn}b", f"paid{turn}", f"kafka{turn}"]
        for group in groups:
            line = list(dict.fromkeys(it[0] for it in app.got(group, sent) if it[0].startswith("line")))
            expect("order of first deliveries", line, sorted(line))
        if len(lab.nodes) > 1:
            node.start()
            lab.brokers.settle()
    app.process.kill()
    # Another producer answers the checks that are left.
    heir = App(lab, client, topic)
    sent += [f"open{turn}" for turn in range(len(lab.nodes) + 1)]
    until("all transactions", lambda: set(lab.values(topic)) >= set(sent))
    expect("records for Kafka", set(lab.values(topic)), set(sent))
    heir.process.kill()
