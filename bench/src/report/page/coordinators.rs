//! The page of `--coordinators`: what is compared, and how.

use super::Page;
use crate::peers::Kind;

pub(crate) const COORDINATORS: Page = Page {
    file: "coordinators.md",
    command: "cargo xtask bench --coordinators",
    title: "Transactions, queues and groups beside Apache Kafka",
    about: "\
One node of each program runs on one core, with its defaults and its logs on disk. So Walser syncs every record and every \
change of a coordinator before it answers, and Kafka syncs nothing. The load speaks the protocol itself, from the other \
core. Kafka runs each scenario once before it is measured, so that its JVM can compile the code. A JVM that has \
run for hours may be faster.

- **Transactions**: 16 producers use transaction version 2. Each writes one record of 1 KB to every partition, commits, \
and begins again.
- **Share groups** accept a backlog of 4 million records of 100 bytes in 16 partitions. A member asks for 500 records at a \
time, and acknowledges them with its next fetch.
- **The consumer group** uses the protocol of KIP-848 and has 5,000 partitions. Its members share 50 connections and send \
heartbeats without a pause. Real clients wait 5 seconds between two.

Each figure is the median over the repeats of one run, with the minimum and maximum in parentheses.",
    programs: &[Kind::Kafka, Kind::Walser],
};
