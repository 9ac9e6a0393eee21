"""What an operator uses: the command line, definitions files, the HTTP API, metrics and dead letters."""

import json
from pathlib import Path
from typing import Any
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import pika
from scene import WAIT_SECONDS, Scene, becomes
from steps import take

from harness.lab import Lab, expect

DEFINITIONS = Path(__file__).with_name("definitions.json")


def verbs(lab: Lab, scene: Scene) -> None:
    """Each verb of `walser amqp` does what a client then sees."""
    def amqp(words: str) -> Any:
        return lab.walser("amqp", *words.split())

    def lists(words: str, columns: str, *wanted: tuple[object, ...]) -> None:
        becomes(words, lambda: sorted(tuple(it[column] for column in columns.split()) for it in amqp(words)
                                      if it.get("name", "verbs").startswith("verbs")), list(wanted))

    for is_new in (True, False):
        expect("a declaration", amqp("queue declare verbs-q --arg x-max-length=9"), {"declared": is_new})
    amqp("exchange declare verbs-x --type topic")
    amqp("exchange declare verbs-y --type headers")
    amqp("bind verbs-x verbs-y --to-exchange --key a.#")
    amqp("bind verbs-y verbs-q --arg n=1")
    lists("exchanges", "name type", ("verbs-x", "topic"), ("verbs-y", "headers"))
    lists("bindings", "source key destination_type", ("verbs-x", "a.#", "exchange"), ("verbs-y", "", "queue"))
    scene.send("a.b", "a b c", "verbs-x", headers={"n": 1})
    scene.send("a.b", "unrouted", "verbs-x", headers={"n": 2})
    consumer = scene.consumer(scene.queue(max_length=9), prefetch=1, consumer_tag="mine")
    consumer.gets("a")
    lists("queues verbs", "name ready unacknowledged consumers", ("verbs-q", 2, 1, 1))
    lists("consumers verbs", "queue tag", ("verbs-q", "mine"))
    expect("purged messages", amqp("queue purge verbs-q")["messages"], 2)
    consumer.channel.close()
    scene.holds("verbs-q", "a")
    amqp("unbind verbs-y verbs-q --arg n=1")
    lists("bindings", "source", ("verbs-x",))
    amqp("exchange delete verbs-y")
    lists("bindings", "source")
    amqp("queue delete verbs-q")
    scene.goes("queue", "verbs-q")
    scene.goes("exchange", "verbs-y")
    amqp("vhost add other")
    amqp("queue declare verbs-o --vhost other")
    lists("vhost list", "vhost", ("/",), ("other",))
    lists("queues --vhost other", "vhost name", ("other", "verbs-o"))
    for words in ("vhost delete other", "queue purge missing", "queue delete missing", "bind missing verbs-o --vhost other",
                  "exchange declare verbs-x --type fanout", "exchange delete amq.topic", "queues --vhost missing",
                  "queue declare verbs-bad --arg x-message-ttl=-1"):
        done = lab.run("amqp", *words.split())
        expect(f"whether '{words}' fails, and its message", (done.returncode != 0, done.stderr[:6]), (True, "error:"))
    amqp("queue delete verbs-o --vhost other")
    amqp("vhost delete other")
    lists("vhost list", "vhost", ("/",))


def definitions(lab: Lab, scene: Scene) -> None:
    """An import can be repeated, and a bad entry does not keep the others out."""
    def imports(source: str, stdin: str, *wanted: object) -> Any:
        done = lab.run("amqp", "import", source, stdin=stdin)
        expect("the error of an import without a report", "" if done.stdout else done.stderr, "")
        report = json.loads(done.stdout)
        expect("failure, added, unchanged and refused",
               (done.returncode != 0, report["added"], report["unchanged"], len(report["refused"])), wanted)
        return report

    report = imports(str(DEFINITIONS), "", False, 11, 0, 0)
    expect("the note on a user without a password", "shop has no password" in str(report["notes"]), True)
    imports(str(DEFINITIONS), "", False, 0, 11, 0)
    marked = lab.work / "marked.json"
    marked.write_text(DEFINITIONS.read_text(), encoding="utf-8-sig")
    imports(str(marked), "", False, 0, 11, 0)
    spoiled = json.loads(DEFINITIONS.read_text())
    spoiled["exchanges"] += [{"name": name, "vhost": "shop", "type": kind} for name, kind in (("odd", "x-unknown"), ("late", "direct"))]
    expect("whether the refusal says why", "x-unknown" in imports("-", json.dumps(spoiled), True, 1, 11, 1)["refused"][0], True)
    channel = scene.channel(is_confirmed=True, virtual_host="shop")
    channel.queue_declare("orders", durable=True, arguments=spoiled["queues"][0]["arguments"])
    for key, queue in (("order.new", "orders"), ("other", "rest")):
        channel.basic_publish("events", key, key.encode(), pika.BasicProperties(headers={"size": 1}), mandatory=True)
        expect(f"the message of {queue}", scene.get(channel, queue).body, key.encode())


def routes(lab: Lab, scene: Scene) -> None:
    """Each route below /api/v1/amqp."""
    def call(route: str, body: object = None, status: int = 2) -> Any:
        method, path = route.split()
        request = Request(f"http://{lab.http[-1]}/api/v1/amqp/{path}", None if body is None else json.dumps(body).encode(),
                          {"Content-Type": "application/json"}, method=method)
        try:
            answer = urlopen(request, timeout=WAIT_SECONDS)
        except HTTPError as error:
            answer = error
        with answer:
            text = answer.read()
            expect(f"the status of {route} ({text!r:.100})", answer.status // 100 if status == 2 else answer.status, status)
        return json.loads(text or "null")

    host, binding = "vhosts/%2F", {"source": "routes-x", "destination": "routes-a/b", "destination_type": "queue", "routing_key": "k"}
    for path, body in (("vhosts", {"name": "web"}), ("exchanges", {"name": "routes-x", "type": "direct"}),
                       ("queues", {"name": "routes-a/b"}), ("queues", {"name": "routes-c"}), ("bindings", binding)):
        expect(f"two posts to {path}", [call(f"POST {path}", body)["changed"] for _ in range(2)], [True, False])
    for path, name in (("vhosts", "web"), (f"{host}/exchanges", "routes-x")):
        expect(f"whether {path} has {name}", name in [it["name"] for it in call(f"GET {path}")["items"]], True)
    expect("the bindings", call(f"GET {host}/bindings")["items"], [binding | {"vhost": "/", "arguments": {}}])
    first = call(f"GET {host}/queues?prefix=routes&limit=1")
    second = call(f"GET {host}/queues?prefix=routes&limit=1&cursor={first['cursor']}")
    expect("two pages", ([it["definition"]["name"] for it in first["items"] + second["items"]], second["cursor"]),
           (["routes-a/b", "routes-c"], None))
    queue = f"{host}/queues/routes-a%2Fb"
    scene.send("k", "a b", "routes-x")
    becomes("the depth", lambda: call(f"GET {queue}")["depth"]["ready"], 2)
    expect("the purge", call(f"DELETE {queue}/messages"), {"messages": 2})
    scene.send("k", "c", "routes-x")
    expect("the unbind", call("POST unbind", binding), {"changed": True})
    expect("the deletion", call(f"DELETE {queue}"), {"messages": 1})
    call(f"DELETE {host}/exchanges/routes-x")
    call("DELETE vhosts/web")
    scene.goes("exchange", "routes-x")
    for route in (f"GET {queue}", f"DELETE {queue}/messages", "GET vhosts/web/queues", "DELETE vhosts/web"):
        call(route, status=404)
    call("POST bindings", binding, 404)
    call("POST queues", {"name": "routes-c", "auto_delete": True}, 409)
    call(f"GET {host}/queues?limit=501", status=400)
    call("POST exchanges", {"name": "routes-y", "type": "x-unknown"}, 400)


def metrics(lab: Lab, scene: Scene) -> None:
    """Each series counts what has happened on new nodes."""
    dead = scene.queue("dead")
    scene.send(scene.queue("short", max_length=1), "a b c")
    scene.send(scene.queue("brief", message_ttl=1), "d")
    scene.send(scene.name("missing"), "e")
    scene.send(scene.queue("kept", dead_letter_exchange="", dead_letter_routing_key=dead), "f")
    scene.send(scene.queue("once", queue_type="quorum", delivery_limit=0), "g")
    for suffix in ("short", "kept"):
        scene.admin.basic_reject(scene.get(scene.admin, scene.name(suffix)).tag, requeue=False)
    consumer = scene.consumer(scene.name("once"))
    consumer.channel.basic_reject(consumer.gets("g")[0].tag)
    dropped = {"unroutable": 1, "rejected": 1, "expired": 1, "maxlen": 2, "delivery_limit": 1}
    wanted = {"connections": 3, "published_total": 6, "delivered_total": 3, "dead_letters_total": 1}
    wanted |= {f'dropped_total{{reason="{reason}"}}': count for reason, count in dropped.items()}
    becomes("the series that differ",
            lambda: {it: found for it, count in wanted.items() if (found := lab.metric(f"walser_amqp_{it}")) != count}, {})


def dead_letters(lab: Lab, scene: Scene) -> None:
    """`walser dlq` shows a rejected message, and sends it to its queue again, once."""
    dead = scene.bound(scene.exchange("fanout"), suffix="dead")
    queue = scene.queue(dead_letter_exchange=scene.name("x"))
    scene.send(queue, "a", correlation_id="c", headers={"n": 1})
    scene.admin.basic_reject(scene.get(scene.admin, queue).tag, requeue=False)

    def listed() -> list[tuple[str, int]]:
        return [(it["source"], it["letters"]) for it in lab.walser("dlq", "list") if it["topic"] == dead and it["letters"]]

    becomes("the list", listed, [(queue, 1)])
    letter = lab.walser("dlq", "show", dead)
    expect("the letter", (letter["source_topic"], letter["reason"], letter["record"]["value"]), (queue, "rejected", "a"))
    expect("two redrives", [lab.walser("dlq", "redrive", dead)["redriven"] for _ in range(2)], [1, 0])
    [again] = scene.holds(queue, "a")
    expect("its properties", (again.properties.correlation_id, again.headers.get("n")), ("c", 1))
    expect("the list after the redrive", listed(), [])
    scene.send(queue, "b")
    scene.admin.basic_reject(scene.get(scene.admin, queue).tag, requeue=False)
    becomes("the list with another letter", listed, [(queue, 1)])
    _, handled = scene.get(scene.admin, dead), scene.get(scene.admin, dead)
    scene.admin.basic_ack(handled.tag)
    becomes("the list once a consumer has handled it", listed, [])


def operating(lab: Lab) -> None:
    """Operators see and change what clients use."""
    lab.start()
    take(lab, metrics, verbs, definitions, routes, dead_letters)
