//! The scenarios of `--coordinators`: transactions, a queue, and the rebalance of a large group.

use super::{
    BROKERS, DisplayedMetric, Scenario, Section, StorageKind, SyncPolicy, Work, load_scenario,
    metric, produce_workload,
};

/// Work that needs a coordinator.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Task {
    /// Each transaction writes one record to each of so many partitions.
    Transactions { partitions: u32 },
    /// A share group reads and accepts a backlog.
    Queue { members: u32 },
    /// A group of the new protocol forms, with one partition for each member. Then one member
    /// leaves.
    Rebalance { members: u32 },
}

const TRANSACTIONS: &[DisplayedMetric] = &[
    metric("per_second", "transactions", "1/s"),
    metric("cpu_us_each", "CPU per transaction", "µs"),
];
const QUEUE: &[DisplayedMetric] = &[
    metric("per_second", "accepted records", "1/s"),
    metric("cpu_us_each", "CPU per record", "µs"),
];
const REBALANCE: &[DisplayedMetric] = &[
    metric("join_seconds", "all join, until stable", "s"),
    metric("join_cpu_seconds", "all join, CPU", "s"),
    metric("leave_seconds", "one leaves, until stable", "s"),
];

/// All scenarios in the order in which they run.
pub(crate) fn coordinators() -> Vec<Scenario> {
    let of = |name, title, task, shown| Scenario {
        storage: StorageKind::Disk,
        syncs: SyncPolicy::ByDefault,
        programs: BROKERS,
        work: Work::Coordinated(task),
        ..load_scenario(
            name,
            title,
            Section::Coordinated,
            produce_workload(1, 1000, 1),
            shown,
        )
    };
    let over = |partitions| Task::Transactions { partitions };
    vec![
        of(
            "transactions-1p",
            "transactions over 1 partition",
            over(1),
            TRANSACTIONS,
        ),
        of(
            "transactions-100p",
            "transactions over 100 partitions",
            over(100),
            TRANSACTIONS,
        ),
        of(
            "queue-1m",
            "share group of 1",
            Task::Queue { members: 1 },
            QUEUE,
        ),
        of(
            "queue-100m",
            "share group of 100",
            Task::Queue { members: 100 },
            QUEUE,
        ),
        of(
            "rebalance",
            "consumer group of 5,000",
            Task::Rebalance { members: 5_000 },
            REBALANCE,
        ),
    ]
}
