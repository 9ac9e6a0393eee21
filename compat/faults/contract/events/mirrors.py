"""Events of a cluster with a standby, which the spare machine runs. `compat/tools/mirror` has the clients that change their address."""

import time
from functools import partial

from faults.contract import guarantees
from faults.contract.events.event import NODE_DOWN, Event, aim_at
from faults.contract.events.operators import insist
from faults.contract.machine import Machine
from faults.contract.stage import Stage
from faults.contract.ways import table


def give_sources(stage: Stage) -> None:
    """The spare machine becomes a cluster of its own, and both know the other."""
    sources, standby = stage.home.parent / "sources", stage.machines[len(stage.nodes)]
    sources.mkdir(parents=True)
    standby.setup = standby.setup._replace(join=(standby.number,))
    # It would create the topics of these rules itself.
    del standby.settings["mqtt.rules"]
    for name, bootstrap in (("main", stage.cluster.bootstrap), ("standby", standby.bootstrap)):
        (sources / f"{name}.properties").write_text(f"bootstrap.servers={bootstrap}\n")
    for node in stage.machines:
        node.settings["mirror.sources.dir"] = str(sources)


def there_and_back(is_forced: bool, stage: Stage, node: Machine) -> None:
    """The standby is promoted, the cluster follows it, and is promoted in turn. Of the queues, only a stream follows a mirror."""
    standby, ways = stage.machines[len(stage.nodes)], [it for it in stage.ways if it.store == table.TOPIC or it.name == "amqp-stream"]
    standby.start()
    standby.output("mirror", "create", "main", "--topics=*")
    aim_at(stage, node)
    node.kill()
    stage.named(NODE_DOWN, stage.others(node)[0])
    stage.whole()
    stage.go_on("beside a mirror")
    stage.catch_up()
    stage.pile_up()
    stage.rest()
    # What is delayed or in a transaction still reaches its log.
    time.sleep(5)
    insist(stage, standby, "promoted", "mirror", "promote", "main", "--yes")
    node.output("mirror", "reverse", "standby", "--yes")
    stage.whole()
    began = time.monotonic()
    stage.tell("work")
    stage.go_on("beside read-only topics", [it for it in stage.ways if it not in ways])
    time.sleep(2)
    for worker in stage.clients:
        if worker.way in ways and any(lane.acknowledged(began) for lane in worker.lanes):
            stage.blame(guarantees.NOT_DELIVERED, "a read-only topic has taken a message", [worker.way])
    if is_forced:
        standby.kill()
        node.walser("mirror", "promote", "standby", "--force", "--yes", "--wait=1ms")
        stage.cluster.kill()
        stage.whole()
    insist(stage, node, "promoted", "mirror", "promote", "standby", "--yes")
    standby.kill()


EVENTS = [Event(name, about, partial(there_and_back, is_forced), build=give_sources, leaves_whole=False) for name, about, is_forced in [
    ("mirror", "a standby is promoted, the cluster follows it with read-only topics, and is promoted in turn", False),
    ("promotion", "the same, but the standby dies, and all nodes are killed during `promote --force`", True),
]]
