//! The page of `--cluster`: what is compared, and how.

use super::Page;
use crate::brokers::Program;

pub(crate) const CLUSTER: Page = Page {
    file: "cluster.md",
    command: "cargo xtask bench --cluster",
    title: "A cluster of three beside Apache Kafka",
    about: "\
Both programs keep their defaults, so **Walser syncs on every replica and Kafka does not**. Topics have 12 partitions, \
three replicas and `min.insync.replicas=2`, and producers use `acks=all`. The nodes and the load share two cores and one \
disk, which distorts rates and latencies more than CPU time.

- **CPU time** is that of all three nodes. Kafka's is an upper limit, because its JVMs may still be compiling after two \
minutes of warm-up.
- **In flight** are five requests on each of 4 connections, and otherwise one. Kafka answers a connection's requests one \
at a time.
- **No writes** is the longest pause after `kill -9` of a node, whose connections break at once. Up to 30 \
partitions are written every 20 ms. Kafka gives up a node after 9 seconds.",
    compared_programs: &[Program::Kafka, Program::Floor],
    headlines: &[
        ("16 KB, 4 connections", "acks-16k", LOAD),
        ("1 KB, 4 connections", "acks-4c", LOAD),
        ("1 KB, 100 connections", "acks-100c", LOAD),
        ("1 KB, 1 connection", "acks-1c", LOAD),
        ("1,000 records a second, end to end", "delivered", &["e2e_p99_us"]),
        ("12 partitions", "failover", &["pause_ms_max"]),
        ("10,000 partitions", "failover-10k", &["pause_ms_max"]),
    ],
};

const LOAD: &[&str] = &["requests_per_second", "cpu_s_per_gb", "ack_p99_us"];
