"""The names with a meaning of their own: Mosquitto's $SYS, and EMQX's $queue and $delayed."""

import time
from contextlib import closing

import confluent_kafka as kafka

from faults.chaos import messages
from faults.crash import wire
from harness.lab import PATIENCE_SECONDS, expect, until
from peers.from_mosquitto.clients import V5, Lab, settles

FIGURES = {f"$SYS/broker/{it}" for it in (
    "version", "uptime", "clients/connected", "clients/total", "bytes/received", "bytes/sent", "messages/received", "messages/sent",
    "publish/messages/dropped", "retained messages/count")}
DELAY_SECONDS = 3


def figures(lab: Lab) -> None:
    """The figures arrive at once and again later. No client can write one, by any route."""
    lab.start()
    port = lab.ports["mqtt"][-1]
    watcher, everything = lab.device("watcher", port=port).subscribe("$SYS/#"), lab.device("everything", port=port).subscribe("#")
    settles("the missing figures", lambda: FIGURES - {it.topic for it in watcher.got if it.retain}, set())
    old, new = lab.device("old", port=port, will="$SYS/broker/version"), lab.device("new", port=port, version=V5)
    for name in ("$SYS/broker/uptime", "$SYS/broker/mine", "$delayed/1/$SYS/broker/uptime"):
        expect(f"MQTT 5 writes {name}", new.publish(name, "forged", retain=True), "refused")
    old.send("$SYS/broker/uptime", "forged", retain=True)
    old.send("plain", "one")
    old.vanish()
    lab.run("mqtt", "publish", "$SYS/broker/uptime", "forged", "--retain")
    producer = kafka.Producer({"bootstrap.servers": lab.brokers.bootstrap, "log_level": 0})
    producer.produce("mqtt", b"forged", b"$SYS/broker/uptime", headers={"mqtt.retain": "1"})
    producer.produce("mqtt", b"two", b"plain")
    expect("unsent records", producer.flush(PATIENCE_SECONDS), 0)
    until("new figures", lambda: any(it.topic == "$SYS/broker/clients/connected" and not it.retain for it in watcher.got))
    expect("the connected clients", [it.payload for it in watcher.got if it.topic == "$SYS/broker/clients/connected"][-1], b"3")
    late = lab.device("late").subscribe("$SYS/#")
    settles("the messages of #", lambda: [it for it in everything.heard() if it != "mqtt=forged"], ["plain=one", "plain=two"])
    expect("forged figures", [it for it in watcher.heard() + late.heard() if it.endswith(("=forged", "=gone"))], [])


def queue(lab: Lab) -> None:
    """The subscribers of $queue/FILTER share its messages."""
    lab.start()
    workers = [lab.device("first").subscribe("$queue/jobs/#"), lab.device("second", version=V5).subscribe("$queue/jobs/#")]
    plain, writer = lab.device("plain").subscribe("jobs/#"), lab.device("writer")
    wanted = [f"jobs/{it:02}=x" for it in range(20)]
    for line in wanted:
        writer.send(line.removesuffix("=x"))
    settles("the jobs", lambda: (sorted(workers[0].heard() + workers[1].heard()), plain.heard()), (wanted, wanted))
    expect("whether both have worked", all(it.got for it in workers), True)
    workers[0].answer(workers[0].client.unsubscribe("$queue/jobs/#")[1])
    for worker in workers:
        worker.got.clear()
    for line in wanted[:4]:
        writer.send(line.removesuffix("=x"))
    settles("the jobs after one has left", lambda: [it.heard() for it in workers], [[], wanted[:4]])


def delayed(lab: Lab) -> None:
    """A delayed message comes once under its inner name, after its time, if its writer may write that name."""
    lab.start_with_logins()
    lab.admit("timer", "--write --mqtt lamps/#")
    lab.admit("sly", "--write --mqtt $delayed/#")
    reader = lab.device("reader", "admin").subscribe("#", "$delayed/#", qos=2)
    writer, sly = lab.device("timer", "timer", version=V5), lab.device("sly", "sly", version=V5)
    began = time.monotonic()
    for qos in (0, 1, 2):
        writer.send(f"$delayed/{DELAY_SECONDS}/lamps/{qos}", "off", qos, retain=qos == 1)
    writer.send("$delayed/3600/lamps/far")
    writer.send("lamps/now")
    expect("a name without rights", [writer.publish("$delayed/1/doors/1"), sly.publish("$delayed/1/lamps/1")], ["refused"] * 2)
    for name in ("$delayed/5s/lamps/1", "$delayed/5", "$delayed/99999999999/lamps/1"):
        expect(name, lab.device("careless", "admin", version=V5).publish(name) == "acknowledged", False)
    settles("the messages", reader.heard, ["lamps/0=off", "lamps/1=off", "lamps/2=off", "lamps/now=x"])
    expect("the first message", reader.got[0].topic, "lamps/now")
    expect("early messages", [it.topic for it in reader.got[1:] if it.timestamp < began + DELAY_SECONDS], [])
    expect("their QoS", sorted((it.topic, it.qos) for it in reader.got[1:]), [(f"lamps/{it}", it) for it in (0, 1, 2)])
    settles("the retained messages", lab.device("late", "admin").subscribe("#").heard, ["lamps/1=off"])


def delayed_kill(lab: Lab) -> None:
    """Delayed messages outlive a kill. One node starts again; of three, the leader stays away."""
    lab.start()
    lab.device("reader", is_lasting=True).subscribe("lamps/#", qos=2).leave()
    writer, began, seconds = lab.device("timer"), time.monotonic(), 3 * DELAY_SECONDS
    for qos in (1, 2):
        writer.send(f"$delayed/{seconds}/lamps/{qos}", "off", qos)
    with closing(wire.Connection(lab.nodes[0].port)) as connection:
        leader = next(it.leader for it in messages.metadata(connection.ask(*messages.ask_metadata())).partitions if it.topic == "mqtt")
    lab.nodes[leader - 1].kill()
    if len(lab.nodes) == 1:
        lab.start()
    port = lab.ports["mqtt"][leader % len(lab.nodes)]
    reader = until("the reader's return", lambda: next((it for it in [lab.knock("reader", port=port, is_lasting=True)] if it.is_in), None))
    assert reader
    settles("the messages", reader.heard, ["lamps/1=off", "lamps/2=off"])
    expect("early messages", [it.topic for it in reader.got if it.timestamp < began + seconds], [])
