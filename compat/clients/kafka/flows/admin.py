"""Every method of a client's administration interface: the broker serves it, or refuses it at once.

The methods and their expected results are listed beside the client, because they use the client's own types. The
client's helper proves that no method is missing from the list. Exact answers need a cluster at rest, so this flow
waits until no node dies any more.
"""


def admin(ctx):
    """One check per method."""
    if ctx.nodes > 1:
        yield
    if ctx.has("admin-all"):
        # A real Kafka serves everything, so no call has to be refused there.
        complete = ctx.broker == "kafka"
        for row, method, problem in ctx.adapter.admin_calls(ctx.topic("admin."), ctx.nodes, complete):
            ctx.check(row, problem is None, f"{method}: {problem}")
