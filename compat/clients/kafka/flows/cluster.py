"""What Apache Kafka's tools say about the cluster itself: its id, brokers, quorum and leaders.

Runs with one node too. Exact answers need a cluster at rest, so with several nodes this flow waits until none dies any
more.
"""

from clients.kafka.flows.adapter import wait_for

PARTITIONS = 6


def cluster(ctx):
    """Every node must be a broker, a voter and a replica, and the first replica of each partition must lead."""
    if not ctx.has("quorum"):
        return
    if ctx.nodes > 1:
        yield
    client, topic = ctx.adapter, ctx.topic("cluster")
    brokers = client.brokers()
    ctx.equal("cluster-id", "length of the cluster's id", len(client.cluster_id()), 22)
    ctx.equal("cluster-id", "number of brokers", len(brokers), ctx.nodes)
    for feature, (least, most, level) in client.features().items():
        ctx.check("cluster-id", least <= level <= most, f"{feature} is at {level}, not between {least} and {most}")

    leader, voters = client.quorum()
    ctx.equal("quorum", "voters", voters, brokers)
    ctx.check("quorum", leader in voters, f"the leader {leader} is not among the voters {sorted(voters)}")
    ctx.equal("quorum", "states of the voters", client.quorum_states(),
              {node: "Leader" if node == leader else "Follower" for node in voters})

    client.create_topic(topic, PARTITIONS)
    wait_for(lambda: client.partition_counts().get(topic) == PARTITIONS, "the new topic in the list")
    for partition in range(PARTITIONS):
        client.elect(topic, partition)
    leaders = client.leaders(topic)
    ctx.equal("election", "partitions", sorted(leaders), list(range(PARTITIONS)))
    for partition, (led_by, replicas, in_sync) in leaders.items():
        ctx.equal("election", f"leader of partition {partition}", led_by, replicas[0])
        ctx.equal("election", f"replicas of partition {partition}", set(replicas), brokers)
        ctx.equal("election", f"replicas of partition {partition} in sync", set(in_sync), brokers)
