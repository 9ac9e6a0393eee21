//! The scenarios of `--cluster`: three nodes of each program, three replicas, and acks=all.

use walser_bench::Workload;

use super::{
    BROKERS, DisplayedMetric, PER_GB, Scenario, Section, StorageKind, SyncPolicy, Work,
    end_to_end_workload, load_scenario, metric, produce_workload,
};
use crate::brokers::Program;

/// The number of nodes of each program.
pub(crate) const NODES: usize = 3;

/// As many connections as nodes, so that each node gets a third of the load.
const CONNECTIONS: u32 = 3;

/// A multiple of the number of nodes.
const PARTITIONS: u32 = 12;

/// The default of a producer, and what the report uses for a single node.
const IN_FLIGHT: u32 = 5;

/// Long enough for the background work of a node to show.
const REST_SECONDS: f64 = 30.0;

const MILLISECONDS: f64 = 0.001;

/// All scenarios in the order in which they run.
pub(crate) fn cluster() -> Vec<Scenario> {
    let mut all = replicated();
    all.extend(acknowledged());
    all.extend(delivered());
    all.extend(failover());
    all
}

fn with_acks_of_all(workload: Workload) -> Workload {
    Workload {
        acks: -1,
        partitions: PARTITIONS,
        ..workload
    }
}

fn replicated_scenario(
    name: &'static str,
    title: &'static str,
    section: Section,
    workload: Workload,
    displayed: &'static [DisplayedMetric],
) -> Scenario {
    Scenario {
        programs: BROKERS,
        ..load_scenario(name, title, section, with_acks_of_all(workload), displayed)
    }
}

fn replicated() -> Vec<Scenario> {
    const SHOWN: &[DisplayedMetric] = &[PER_GB, metric("mb_per_second", "throughput", "MB/s")];
    let of = |name, title, records| Scenario {
        // Three replicas of everything go to the same memory.
        seconds_max: 1.5,
        ..replicated_scenario(
            name,
            title,
            Section::Replicated,
            Workload {
                connections: CONNECTIONS,
                ..produce_workload(records, 1000, IN_FLIGHT)
            },
            SHOWN,
        )
    };
    vec![
        of("replicated-16k", "16 records of 1 KB", 16),
        of("replicated-1k", "1 record of 1 KB", 1),
    ]
}

fn acknowledged() -> Vec<Scenario> {
    const SHOWN: &[DisplayedMetric] = &[
        metric("requests_per_second", "acknowledgements", "acks/s"),
        PER_GB,
        DisplayedMetric {
            key: "ack_p50_us",
            label: "p50",
            unit: "ms",
            scale: MILLISECONDS,
        },
        DisplayedMetric {
            key: "ack_p99_us",
            label: "p99",
            unit: "ms",
            scale: MILLISECONDS,
        },
        metric("wake_ups_per_request", "wake-ups", "per ack"),
    ];
    let of = |name, title, records, connections, window| Scenario {
        programs: &Program::ALL,
        storage: StorageKind::Disk,
        syncs: SyncPolicy::ByDefault,
        ..replicated_scenario(
            name,
            title,
            Section::Acknowledged,
            Workload {
                connections,
                ..produce_workload(records, 1000, window)
            },
            SHOWN,
        )
    };
    vec![
        of(
            "acks-16k",
            "16 KB, 4 connections, 5 in flight",
            16,
            4,
            IN_FLIGHT,
        ),
        of(
            "acks-4c",
            "1 KB, 4 connections, 5 in flight",
            1,
            4,
            IN_FLIGHT,
        ),
        of("acks-100c", "1 KB, 100 connections, 1 in flight", 1, 100, 1),
        of("acks-1c", "1 KB, 1 connection, 1 in flight", 1, 1, 1),
    ]
}

fn delivered() -> Vec<Scenario> {
    const SHOWN: &[DisplayedMetric] = &[
        DisplayedMetric {
            key: "e2e_p50_us",
            label: "p50",
            unit: "ms",
            scale: MILLISECONDS,
        },
        DisplayedMetric {
            key: "e2e_p99_us",
            label: "p99",
            unit: "ms",
            scale: MILLISECONDS,
        },
    ];
    let of = |name, title, place, syncs| Scenario {
        storage: place,
        syncs,
        ..replicated_scenario(
            name,
            title,
            Section::Delivered,
            Workload {
                connections: CONNECTIONS,
                ..end_to_end_workload(1_000.0, 1, 1)
            },
            SHOWN,
        )
    };
    vec![
        of(
            "delivered-relaxed",
            "1,000 records of 1 KB per second, neither syncs",
            StorageKind::Memory,
            SyncPolicy::Never,
        ),
        of(
            "delivered",
            "1,000 records of 1 KB per second, Walser syncs",
            StorageKind::Disk,
            SyncPolicy::ByDefault,
        ),
    ]
}

fn failover() -> Vec<Scenario> {
    const SHOWN: &[DisplayedMetric] = &[
        DisplayedMetric {
            key: "pause_ms",
            label: "no writes, median",
            unit: "s",
            scale: MILLISECONDS,
        },
        DisplayedMetric {
            key: "pause_ms_max",
            label: "no writes, longest",
            unit: "s",
            scale: MILLISECONDS,
        },
        metric("kills", "kills", ""),
        DisplayedMetric {
            key: "rest_core_share_max",
            label: "CPU of the busiest idle node",
            unit: "% of a core",
            scale: 100.0,
        },
    ];
    let of = |name, title, programs, work| Scenario {
        storage: StorageKind::Disk,
        syncs: SyncPolicy::ByDefault,
        programs,
        work,
        ..replicated_scenario(
            name,
            title,
            Section::Failover,
            produce_workload(1, 1000, 1),
            SHOWN,
        )
    };
    vec![
        of(
            "failover",
            "12 partitions",
            BROKERS,
            Work::Failover {
                partitions: PARTITIONS,
                kills: 3,
                rest_seconds: 0.0,
            },
        ),
        of(
            "failover-10k",
            "10,000 partitions",
            &[Program::Walser],
            Work::Failover {
                partitions: 10_000,
                kills: 3,
                rest_seconds: REST_SECONDS,
            },
        ),
    ]
}
