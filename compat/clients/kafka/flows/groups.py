"""A group of two members that come and go, and what administration calls say about it."""

from clients.kafka.flows.adapter import BY_BROKER, ClientError, wait_for
from clients.kafka.flows.context import numbered

PARTITIONS = 4


def distinct(*members):
    """How many different records the members have read."""
    return len({(record.key, record.value) for member in members for record in member.records})


def exactly(ctx, row, what, got, want):
    """Checks that the members together read each record exactly once.

    In a cluster, a commit can be lost together with the coordinator. Then records come again, but none may be missing.
    """
    if ctx.nodes > 1:
        got = {(record.key, record.value): record for record in got}.values()
    read = sorted((record.key, record.value) for record in got)
    wanted = sorted((record.key, record.value) for record in want)
    missing = len(set(wanted) - set(read))
    twice = len(read) - len(set(read))
    ctx.check(row, read == wanted, f"{what}: {missing} of {len(wanted)} records missing, {twice} read twice")


def in_order(ctx, row, member):
    """Checks that a member read each partition in offset order; see `exactly` for why a cluster may step back."""
    if ctx.nodes > 1:
        return
    last = {}
    for record in member.records:
        place = (record.topic, record.partition)
        if record.offset <= last.get(place, -1):
            ctx.check(row, False, f"offset {record.offset} after {last[place]} in one partition")
            return
        last[place] = record.offset
    ctx.check(row, True)


def has_type(ctx, row, group, *assignors):
    """Checks which protocol the coordinator runs, because a client may fall back to the classic one."""
    ctx.equal(row, "type of the group", ctx.known.group_type(group), "consumer" if BY_BROKER in assignors else "classic")


def _group(ctx, row, assignor, second_assignor=None):
    client = ctx.adapter
    group = ctx.topic(row)
    topics = client.partitions(ctx.topic(row), PARTITIONS)
    first, second, third = numbered(0, 200), numbered(200, 200), numbered(400, 100)
    client.spread(topics, first)
    a = client.member(group, topics, assignor)
    b = None
    try:
        wait_for(lambda: len(a.assigned) == PARTITIONS or a.error, "the first member's partitions")
        ctx.read_by(a, len(first), "what was there before the group")
        exactly(ctx, row, "read by one member", a.records, first)
        b = client.member(group, topics, second_assignor or assignor)
        wait_for(
            lambda: (len(a.assigned), len(b.assigned)) == (2, 2) and not a.assigned & b.assigned
            or a.error or b.error,
            "two partitions each after the second joined",
        )
        # What the first member holds is only final when it has been steady for a moment.
        ctx.equal(row, "errors of the members", (a.error, b.error), (None, None))
        has_type(ctx, row, group, assignor, second_assignor)
        client.spread(topics, second)
        wait_for(lambda: distinct(a, b) >= len(first) + len(second) or a.error or b.error,
                 "what came after the second joined")
        exactly(ctx, row, "read by two members", a.records + b.records, first + second)
        ctx.check(row, len(b.records) > 0 and len(a.records) > len(first), "one of the two members read nothing")
        if row == "group-eager" and ctx.has("group-admin"):
            _seen_alive(ctx, group)
        in_order(ctx, row, b)
        b.close()
        ctx.equal(row, "error of the leaving member", b.error, None)
        wait_for(lambda: len(a.assigned) == PARTITIONS or a.error, "all partitions back after the second left")
        client.spread(topics, third)
        want = len(first) + len(second) + len(third)
        wait_for(lambda: distinct(a, b) >= want or a.error, "what came after the second left")
        exactly(ctx, row, "read in all", a.records + b.records, first + second + third)
        in_order(ctx, row, a)
        has_type(ctx, row, group, assignor)
    finally:
        a.close()
        if b is not None:
            b.close()
    ctx.equal(row, "error of the last member", a.error, None)
    if row == "group-eager" and ctx.has("group-admin"):
        _seen_empty(ctx, group, topics[0], len(first) + len(second) + len(third))


def _is_listed(ctx, group):
    """Whether the client lists the group. If not, refreshes the client's metadata for the next try.

    A client joins the lists of the nodes that it knows. librdkafka forgets a node that was down, and does not look for
    it before it lists groups. Any client can miss a group that moves to another node between two of the responses.
    """
    if group in ctx.adapter.groups():
        return True
    ctx.adapter.partition_counts()
    return False


def _seen_alive(ctx, group):
    client = ctx.adapter
    ctx.check("group-admin", ctx.settled(lambda: _is_listed(ctx, group), True), "the group is not in the list")
    state = ctx.settled(lambda: client.group_state(group), ("Stable", 2))
    ctx.equal("group-admin", "state and members", state, ("Stable", 2))
    if not ctx.has("delete-group"):
        return
    try:
        client.delete_group(group)
        ctx.check("delete-group", False, "deleting a group with members brought no error")
    except ClientError as error:
        ctx.equal("delete-group", "deleting a group with members", error.code, "NON_EMPTY_GROUP")


def _seen_empty(ctx, group, topic, count):
    client = ctx.adapter
    wait_for(lambda: client.group_state(group) == ("Empty", 0), "an empty group after all left")
    offsets = ctx.settled(lambda: client.group_offsets(group))
    ctx.equal("group-admin", "sum of the committed offsets", sum(offsets.values()), count)
    client.reset_group(group, topic, {partition: 3 for partition in range(PARTITIONS)})
    offsets = client.group_offsets(group)
    ctx.equal("group-admin", "offsets after the reset", sorted(offsets.values()), [3] * PARTITIONS)
    if ctx.has("delete-group"):
        client.delete_group(group)
        wait_for(lambda: group not in client.groups(), "the deleted group gone from the list")
        ctx.check("delete-group", True)


def group(ctx):
    """The eager protocol, and the administration of the group."""
    if ctx.has("group-eager"):
        _group(ctx, "group-eager", ctx.adapter.eager)
    return
    yield


def cooperative(ctx):
    """The cooperative protocol."""
    if ctx.has("group-cooperative"):
        _group(ctx, "group-cooperative", ctx.adapter.cooperative)
    return
    yield


def migration(ctx):
    """A member of KIP-848 joins a classic group and leaves it, so the group changes its protocol twice."""
    if ctx.has("consumer-migration"):
        _group(ctx, "consumer-migration", ctx.adapter.eager, BY_BROKER)
    return
    yield
