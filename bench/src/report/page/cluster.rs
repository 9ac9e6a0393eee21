//! The page of `--cluster`: what is compared, and how.

use super::Page;
use crate::peers::Kind;

pub(crate) const CLUSTER: Page = Page {
    file: "cluster.md",
    command: "cargo xtask bench --cluster",
    title: "A cluster of three beside Apache Kafka",
    about: "\
Three nodes of each program on one machine, three replicas of every partition, and `acks=all`. Only one program runs \
at a time, and they take turns. `cargo xtask bench --cluster` measures all of this. Each figure is the median over \
the repeats of one run, with the minimum and maximum in parentheses.

- **Everything shares the cores of one machine**: the three nodes, the replication between them, and the load \
generator. Throughput and latency are those of a crowded machine, not of three servers. The CPU time of the nodes \
depends on that least.
- **All nodes share one disk.** Where Walser syncs, the same disk carries out the syncs of three nodes.
- **Settings**: both programs keep their defaults, and Kafka's JVM has the flags of its start script (1 GiB of heap \
for each node). Topics have 12 partitions and `min.insync.replicas=2`. With Kafka's defaults, the cluster gives up a \
killed node after 9 seconds (`broker.session.timeout.ms`).
- **Syncs**: Kafka never syncs a record before it acknowledges it. Walser does by default, on every replica. \"Neither \
syncs\" and the CPU time are measured with `durability=relaxed`, where Walser does what Kafka does. Those logs are on a \
tmpfs, all others on disk.
- **CPU time** is that of all threads of the three nodes, divided by the batches that producers sent. Each of them is \
stored three times.
- **No writes** is the longest time between two acknowledgements in one partition, counted from the kill, for the \
partition that waited longest. Up to 30 partitions are written to every 20 ms. Each node is killed in its turn and \
comes back before the next kill. Processes die, not machines, so their connections break at once.",
    programs: &[Kind::Kafka, Kind::Walser],
};
