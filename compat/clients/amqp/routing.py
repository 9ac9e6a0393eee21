"""Exchanges and bindings."""

from scene import Scene, scenario

from harness.lab import expect


@scenario
def default_exchange(scene: Scene) -> None:
    """The default exchange routes by the queue's name, and drops what has no queue."""
    scene.send(scene.name("missing"), "lost")
    message, = scene.holds(scene.filled("a"), "a")
    expect("exchange and key", (message.method.exchange, message.method.routing_key), ("", scene.name()))


@scenario
def direct(scene: Scene) -> None:
    """A direct exchange routes to each queue with the same key."""
    exchange = scene.exchange()
    queues = [scene.bound(exchange, key, suffix) for key, suffix in (("k", "1"), ("k", "2"), ("*", "3"))]
    for key in ("k", "K", "*"):
        scene.send(key, key, exchange)
    message, = scene.holds(queues[0], "k")
    expect("exchange and key", (message.method.exchange, message.method.routing_key), (exchange, "k"))
    scene.holds(queues[1], "k")
    scene.holds(queues[2], "*")


@scenario
def fanout(scene: Scene) -> None:
    """A fanout exchange ignores keys."""
    exchange = scene.exchange("fanout")
    queues = [scene.bound(exchange, it, it) for it in "123"]
    scene.send("other", "a b", exchange)
    for queue in queues:
        scene.holds(queue, "a b")


@scenario
def topic(scene: Scene) -> None:
    """In a topic exchange, `*` is one word and `#` any number of them."""
    exchange, keys = scene.exchange("topic"), "- a a.b a.b.c a..c b.c a. ab"
    patterns = {"#": keys, "*": "a ab", "a.*": "a.b a.", "a.#": "a a.b a.b.c a..c a.", "#.c": "a.b.c a..c b.c", "a.*.c": "a.b.c a..c",
                "#.b.#": "a.b a.b.c b.c", "#.#.*.c": "a.b.c a..c b.c", "a*": "", "": "-"}
    queues = {scene.bound(exchange, pattern, str(index)): wanted for index, (pattern, wanted) in enumerate(patterns.items())}
    for key in keys.split():
        scene.send(key.strip("-"), key, exchange)
    for queue, wanted in queues.items():
        scene.holds(queue, wanted)


@scenario
def headers(scene: Scene) -> None:
    """A headers exchange matches all or any, and `x-` headers only if it is told to."""
    exchange = scene.exchange("headers")
    modes = {"": "both full", "all": "both full", "any": "one both full", "all-with-x": "full", "any-with-x": "one both full x"}
    for mode in modes:
        scene.bound(exchange, "", f"q{mode}", {"a": 1, "b": "t", "x-c": True} | ({"x-match": mode} if mode else {}))
    sent = {"none": None, "one": {"a": 1, "b": "u"}, "both": {"a": 1, "b": "t", "d": 0}, "full": {"a": 1, "b": "t", "x-c": True},
            "x": {"x-c": True}, "text": {"a": "1"}}
    for body, table in sent.items():
        scene.send("", body, exchange, headers=table)
    for mode, wanted in modes.items():
        scene.holds(scene.name(f"q{mode}"), wanted)


@scenario
def predeclared(scene: Scene) -> None:
    """The exchanges `amq.*` exist."""
    for name in ("direct", "fanout", "topic", "headers", "match"):
        expect(f"whether amq.{name} exists", scene.exists("exchange", f"amq.{name}"), True)
    for name in ("amq.direct", "amq.topic"):
        queue = scene.bound(name, scene.title)
        scene.send(scene.title, "a", name)
        scene.holds(queue, "a")


@scenario
def one_copy(scene: Scene) -> None:
    """A queue gets one copy, however many bindings match."""
    exchange = scene.exchange("topic")
    for key in ("a.b", "a.b", "a.*", "#"):
        scene.bound(exchange, key)
    scene.send("a.b", "m", exchange)
    scene.holds(scene.name(), "m")


@scenario
def unbind(scene: Scene) -> None:
    """An unbind removes only the binding with its key and arguments. A missing binding is no error."""
    exchange = scene.exchange()
    queue = scene.bound(exchange, "k")
    scene.bound(exchange, "k", arguments={"n": 1})
    for arguments, body in ((None, "a"), (None, "b"), ({"n": 1}, "c")):
        scene.admin.queue_unbind(queue, exchange, "k", arguments)
        scene.send("k", body, exchange)
    scene.holds(queue, "a b")


@scenario
def exchange_bindings(scene: Scene) -> None:
    """An exchange routes to another one. The delivery names the first."""
    source, target = scene.exchange("topic"), scene.exchange("fanout", "y")
    queue = scene.bound(target)
    scene.admin.exchange_bind(target, source, "a.*")
    scene.send("a.b", "a", source)
    scene.send("b.b", "b", source)
    scene.admin.exchange_unbind(target, source, "a.*")
    scene.send("a.b", "c", source)
    expect("the exchange", scene.holds(queue, "a")[0].method.exchange, source)


@scenario
def exchange_cycle(scene: Scene) -> None:
    """A cycle of exchanges delivers once."""
    first, second = scene.exchange("fanout"), scene.exchange("fanout", "y")
    for source, target in ((first, second), (second, first), (first, first)):
        scene.admin.exchange_bind(target, source)
        scene.bound(source)
    scene.send("", "a", first)
    scene.holds(scene.name(), "a")


@scenario
def alternate(scene: Scene) -> None:
    """What an exchange cannot route goes along its alternate exchanges, and is not returned."""
    last = scene.exchange("fanout", "z")
    middle = scene.exchange("direct", "y", arguments={"alternate-exchange": last})
    first = scene.exchange(arguments={"alternate-exchange": middle})
    for exchange, key in ((first, "a"), (middle, "b"), (last, "c")):
        scene.bound(exchange, key, key)
    for key in "abc":
        scene.sender.basic_publish(first, key, key.encode(), mandatory=True)
    for key in "abc":
        expect("the exchange", scene.holds(scene.name(key), key)[0].method.exchange, first)


@scenario
def alternate_missing(scene: Scene) -> None:
    """An alternate exchange may be missing, or form a cycle."""
    scene.send("", "a", scene.exchange(arguments={"alternate-exchange": scene.name("y")}))
    scene.send("", "a", scene.exchange(suffix="y", arguments={"alternate-exchange": scene.name("x")}))


@scenario
def carbon_copies(scene: Scene) -> None:
    """`CC` and `BCC` add routing keys, and `BCC` is removed."""
    exchange = scene.exchange()
    queues = [scene.bound(exchange, key, key) for key in "abc"]
    scene.send("a", "m", exchange, headers={"CC": ["b", "a"], "BCC": ["c"]})
    for queue in queues:
        message, = scene.holds(queue, "m")
        expect("key and headers", (message.method.routing_key, message.headers), ("a", {"CC": ["b", "a"]}))
    scene.send(queues[0], "n", headers={"CC": [queues[1]]})
    scene.holds(queues[1], "n")


@scenario
def internal_exchange(scene: Scene) -> None:
    """An internal exchange takes messages from other exchanges."""
    outer, inner = scene.exchange("fanout"), scene.exchange("fanout", "y", internal=True)
    scene.admin.exchange_bind(inner, outer)
    queue = scene.bound(inner)
    scene.send("", "a", outer)
    scene.holds(queue, "a")


@scenario
def auto_delete_exchange(scene: Scene) -> None:
    """An auto-delete exchange goes with its last binding."""
    exchange = scene.exchange(auto_delete=True)
    first, second = scene.bound(exchange, "k", "1"), scene.bound(exchange, "k", "2")
    scene.admin.queue_unbind(first, exchange, "k")
    expect("whether the exchange exists", scene.exists("exchange", exchange), True)
    scene.admin.queue_delete(second)
    scene.goes("exchange", exchange)


@scenario
def deleted_bindings(scene: Scene) -> None:
    """Bindings go with their queue or exchange, and do not return with its name."""
    exchange = scene.exchange("fanout")
    scene.admin.queue_delete(scene.bound(exchange))
    queue = scene.queue()
    scene.send("", "a", exchange)
    scene.bound(exchange)
    scene.admin.exchange_delete(exchange)
    scene.admin.exchange_delete(exchange)
    scene.send("", "b", scene.exchange("fanout"))
    scene.holds(queue, "")
