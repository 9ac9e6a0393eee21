//! The page of `--coordinators`: what is compared, and how.

use super::Page;
use crate::brokers::Program;

pub(crate) const COORDINATORS: Page = Page {
    file: "coordinators.md",
    command: "cargo xtask bench --coordinators",
    title: "Transactions, queues and groups beside Apache Kafka",
    about: "\
Each broker has one core, its defaults and logs on disk, so Walser syncs and Kafka does not. Kafka warms up with one run \
of each scenario.

- Sixteen producers write 1 KB to every partition in each transaction.
- Share groups accept 4 million records of 100 bytes, 500 at a time.
- The consumer group (KIP-848) has 5,000 partitions. Its members send heartbeats without a pause.",
    compared_programs: &[Program::Kafka],
    headlines: &[
        ("1 partition", "transactions-1p", &["per_second"]),
        ("100 partitions", "transactions-100p", &["per_second"]),
        ("share group of 1", "queue-1m", &["per_second"]),
        ("share group of 100", "queue-100m", &["per_second"]),
        ("group of 5,000", "rebalance", &["join_seconds", "leave_seconds"]),
    ],
};
