//! The scenarios of `--cluster`: three nodes of each program, three replicas, and acks=all.

use walser_bench::Workload;

use super::{
    BROKERS, PER_GB, Place, Scenario, Section, Shown, Syncs, Work, end_to_end, load, produce, shown,
};
use crate::peers::Kind;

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
    Workload { acks: -1, partitions: PARTITIONS, ..workload }
}

fn of(
    name: &'static str,
    title: &'static str,
    section: Section,
    workload: Workload,
    shown: &'static [Shown],
) -> Scenario {
    Scenario { programs: BROKERS, ..load(name, title, section, with_acks_of_all(workload), shown) }
}

fn replicated() -> Vec<Scenario> {
    const SHOWN: &[Shown] = &[PER_GB, shown("mb_per_second", "throughput", "MB/s")];
    let of = |name, title, records| Scenario {
        // Three replicas of everything go to the same memory.
        seconds_max: 1.5,
        ..of(
            name,
            title,
            Section::Replicated,
            Workload { connections: CONNECTIONS, ..produce(records, 1000, IN_FLIGHT) },
            SHOWN,
        )
    };
    vec![of("replicated-16k", "16 records of 1 KB", 16), of("replicated-1k", "1 record of 1 KB", 1)]
}

fn acknowledged() -> Vec<Scenario> {
    const SHOWN: &[Shown] = &[
        shown("requests_per_second", "acknowledgements", "acks/s"),
        PER_GB,
        Shown { figure: "ack_p50_us", label: "p50", unit: "ms", scale: MILLISECONDS },
        Shown { figure: "ack_p99_us", label: "p99", unit: "ms", scale: MILLISECONDS },
        shown("wake_ups_per_request", "wake-ups", "per ack"),
    ];
    let of = |name, title, records, connections, window| Scenario {
        programs: &Kind::ALL,
        place: Place::Disk,
        syncs: Syncs::ByDefault,
        ..of(
            name,
            title,
            Section::Acknowledged,
            Workload { connections, ..produce(records, 1000, window) },
            SHOWN,
        )
    };
    vec![
        of("acks-16k", "16 KB, 4 connections, 5 in flight", 16, 4, IN_FLIGHT),
        of("acks-4c", "1 KB, 4 connections, 5 in flight", 1, 4, IN_FLIGHT),
        of("acks-100c", "1 KB, 100 connections, 1 in flight", 1, 100, 1),
        of("acks-1c", "1 KB, 1 connection, 1 in flight", 1, 1, 1),
    ]
}

fn delivered() -> Vec<Scenario> {
    const SHOWN: &[Shown] = &[
        Shown { figure: "e2e_p50_us", label: "p50", unit: "ms", scale: MILLISECONDS },
        Shown { figure: "e2e_p99_us", label: "p99", unit: "ms", scale: MILLISECONDS },
    ];
    let of = |name, title, place, syncs| Scenario {
        place,
        syncs,
        ..of(
            name,
            title,
            Section::Delivered,
            Workload { connections: CONNECTIONS, ..end_to_end(1_000.0, 1, 1) },
            SHOWN,
        )
    };
    vec![
        of(
            "delivered-relaxed",
            "1,000 records of 1 KB per second, neither syncs",
            Place::Memory,
            Syncs::Never,
        ),
        of(
            "delivered",
            "1,000 records of 1 KB per second, Walser syncs",
            Place::Disk,
            Syncs::ByDefault,
        ),
    ]
}

fn failover() -> Vec<Scenario> {
    const SHOWN: &[Shown] = &[
        Shown { figure: "pause_ms", label: "no writes, median", unit: "s", scale: MILLISECONDS },
        Shown {
            figure: "pause_ms_max",
            label: "no writes, longest",
            unit: "s",
            scale: MILLISECONDS,
        },
        shown("kills", "kills", ""),
        Shown {
            figure: "rest_core_share_max",
            label: "CPU of the busiest idle node",
            unit: "% of a core",
            scale: 100.0,
        },
    ];
    let of = |name, title, programs, work| Scenario {
        place: Place::Disk,
        syncs: Syncs::ByDefault,
        programs,
        work,
        ..of(name, title, Section::Failover, produce(1, 1000, 1), SHOWN)
    };
    vec![
        of(
            "failover",
            "12 partitions",
            BROKERS,
            Work::Failover { partitions: PARTITIONS, kills: 3, rest_seconds: 0.0 },
        ),
        of(
            "failover-10k",
            "10,000 partitions",
            &[Kind::Walser],
            Work::Failover { partitions: 10_000, kills: 3, rest_seconds: REST_SECONDS },
        ),
    ]
}
