//! The scenarios to measure. Each defines its load (a [`Workload`] of the load generator), topic,
//! storage, and the figures to show.
//!
//! This module does not run anything, and does not judge the results.

mod cluster;
mod coordinators;
mod storage;

pub(crate) use cluster::{NODES, cluster};
pub(crate) use coordinators::{Task, coordinators};
pub(crate) use storage::{PARTITION_COUNTS, SYNCED_CELLS, SYNCED_CONNECTIONS, SYNCED_SIZES};

use walser_bench::{Arrivals, BatchShape, Mode, Workload};

use crate::brokers::Program;

/// The section of the report that contains a scenario.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Section {
    Produce,
    Fetch,
    Latency,
    Synced,
    Groups,
    Memory,
    Start,
    SyncedSizes,
    Partitions,
    Recovery,
    Compaction,
    Backlog,
    Replicated,
    Acknowledged,
    Delivered,
    Failover,
    Coordinated,
}

impl Section {
    /// The heading of the section.
    pub(crate) fn title(self) -> &'static str {
        match self {
            Section::Produce => "Produce: broker CPU",
            Section::Fetch => "Fetch: broker CPU",
            Section::Latency => "End-to-end latency",
            Section::Synced => "Synced before the acknowledgement",
            Section::Groups => "Consumer groups",
            Section::Memory => "Memory",
            Section::Start => "Start",
            Section::SyncedSizes => "Synced, by connections and batch size",
            Section::Partitions => "Partitions",
            Section::Recovery => "Recovery",
            Section::Compaction => "Compaction",
            Section::Backlog => "Reading a large backlog next to consumers at the tail",
            Section::Replicated => "Produce with three replicas: CPU of all nodes",
            Section::Acknowledged => "Acknowledgements per second",
            Section::Delivered => "End-to-end latency with three replicas",
            Section::Failover => "After kill -9 of a node",
            Section::Coordinated => "Results",
        }
    }
}

/// Where the logs are stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StorageKind {
    /// A tmpfs with a size limit, so that the disk does not affect the result.
    Memory,
    /// A new directory on disk.
    Disk,
}

/// How a scenario is run.
#[derive(Clone, Debug)]
pub(crate) enum Work {
    /// A load on a broker that has been running for a while.
    Load {
        workload: Workload,
        fill: Option<Workload>,
    },
    /// A new process: idle, with many connections, and under load.
    Memory { connections: u32, load: Workload },
    /// The time from process start to the first acknowledgement, with an existing topic.
    Start,
    /// A new process with many partitions: their creation, their cost when idle, and writes to all
    /// of them.
    Partitions { count: u32, load: Workload },
    /// Kill and restart, then stop and restart, with this number of partitions and this much data
    /// in total.
    Recovery { partitions: u32, bytes: u64 },
    /// Compaction of `bytes` bytes of keyed records, first alone and then next to a producer.
    Compaction { bytes: u64, load: Workload },
    /// Consumers of the tail, alone and next to one that reads a backlog of `bytes` bytes, while
    /// the page cache is limited to `cache_bytes`.
    Backlog {
        bytes: u64,
        cache_bytes: u64,
        load: Workload,
    },
    /// A new cluster: its cost when idle, if there is time for it, and writes while one node after
    /// the other is killed and comes back.
    Failover {
        partitions: u32,
        kills: usize,
        rest_seconds: f64,
    },
    /// Transactions or groups on a broker that has been running for a while.
    Coordinated(Task),
}

/// When batches are synced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SyncPolicy {
    /// Before they are acknowledged.
    Always,
    /// Later, which is Kafka's default. Walser's topic has relaxed durability.
    Never,
    /// As each program does by default: only Walser syncs them before it acknowledges them.
    ByDefault,
}

impl SyncPolicy {
    /// The durability of a program's topic under this policy.
    pub(crate) fn durability_for(self, program: Program) -> Durability {
        match self {
            SyncPolicy::Always => Durability::Synced,
            SyncPolicy::Never => Durability::Relaxed,
            SyncPolicy::ByDefault => Durability::default_of(program),
        }
    }
}

/// Whether a topic's batches are synced before they are acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Durability {
    Synced,
    Relaxed,
}

impl Durability {
    /// Only Walser syncs by default.
    pub(crate) fn default_of(program: Program) -> Durability {
        if program == Program::Walser {
            Durability::Synced
        } else {
            Durability::Relaxed
        }
    }
}

/// A figure of a scenario that the report shows.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DisplayedMetric {
    /// The name of the figure in the results.
    pub(crate) key: &'static str,
    pub(crate) label: &'static str,
    pub(crate) unit: &'static str,
    /// The factor by which the stored value is multiplied for display.
    pub(crate) scale: f64,
}

const fn metric(figure: &'static str, label: &'static str, unit: &'static str) -> DisplayedMetric {
    DisplayedMetric {
        key: figure,
        label,
        unit,
        scale: 1.0,
    }
}

const PER_REQUEST: DisplayedMetric = metric("cpu_us_per_request", "CPU per request", "µs");
const PER_BATCH: DisplayedMetric = metric("cpu_us_per_batch", "CPU per batch", "µs");
const PER_GB: DisplayedMetric = metric("cpu_s_per_gb", "CPU per GB", "s");
const PER_GB_READ: DisplayedMetric = metric("cpu_s_per_gb_delivered", "CPU per GB delivered", "s");
const RECORDS: DisplayedMetric = DisplayedMetric {
    key: "records_per_cpu_second",
    label: "records per second of one core",
    unit: "million/s, higher is better",
    scale: 1e-6,
};
const CORE: DisplayedMetric = DisplayedMetric {
    key: "core_share",
    label: "CPU used",
    unit: "% of a core",
    scale: 100.0,
};

/// A scenario.
#[derive(Clone, Debug)]
pub(crate) struct Scenario {
    pub(crate) name: &'static str,
    pub(crate) title: &'static str,
    pub(crate) section: Section,
    pub(crate) storage: StorageKind,
    pub(crate) programs: &'static [Program],
    pub(crate) syncs: SyncPolicy,
    pub(crate) work: Work,
    /// The figures to show. The overview shows the first one.
    pub(crate) displayed: &'static [DisplayedMetric],
    /// The maximum duration, for scenarios that write gigabytes per second into memory.
    pub(crate) seconds_max: f64,
    /// Whether the limits of the device are measured next to each run.
    pub(crate) measures_device: bool,
}

const ALL: &[Program] = &Program::ALL;
const BROKERS: &[Program] = &[Program::Kafka, Program::Walser];

/// The maximum duration of runs that write one or two gigabytes per second into memory, so that the
/// ballast suffices.
const WRITING_SECONDS_MAX: f64 = 0.8;

/// The topic of every scenario. It is created before each run and deleted afterwards.
pub(crate) const TOPIC: &str = "bench";
pub(crate) const PARTITIONS: u32 = 16;

/// The record sizes of the curve, with the scenario for each.
pub(crate) const RECORD_SIZE_SCENARIOS: [(f64, &str, &str); 6] = [
    (10.0, "10 B", "size-10"),
    (100.0, "100 B", "produce-100b"),
    (1000.0, "1 KB", "produce-16k"),
    (10_000.0, "10 KB", "size-10k"),
    (100_000.0, "100 KB", "size-100k"),
    (1_000_000.0, "1 MB", "size-1m"),
];

/// A load that produces batches of `records` records as fast as it can, with `window` requests in
/// flight on each connection.
fn produce_workload(records: u32, value_bytes: u32, window: u32) -> Workload {
    Workload {
        mode: Mode::Produce {
            arrivals: Arrivals::Closed { window },
            partitions_per_request: 1,
        },
        topic: TOPIC.to_owned(),
        partitions: PARTITIONS,
        batch: BatchShape {
            records,
            value_bytes,
        },
        verify: false,
        ..Workload::default()
    }
}

/// Fills a topic with the same data for every program, at a rate that all of them can sustain.
fn fill_workload(batch: BatchShape, rate: f64, seconds: f64) -> Workload {
    Workload {
        mode: Mode::Produce {
            arrivals: Arrivals::Constant { rate },
            partitions_per_request: 1,
        },
        batch,
        warm_up_seconds: 0.0,
        seconds,
        ..produce_workload(1, 1, 1)
    }
}

fn end_to_end_workload(rate: f64, records: u32, consumers: u32) -> Workload {
    Workload {
        mode: Mode::EndToEnd {
            arrivals: Arrivals::Constant { rate },
            consumers,
        },
        ..produce_workload(records, 1000, 1)
    }
}

/// A benchmark scenario that runs `workload` on all programs, with logs in memory and without
/// syncs.
fn load_scenario(
    name: &'static str,
    title: &'static str,
    section: Section,
    workload: Workload,
    displayed: &'static [DisplayedMetric],
) -> Scenario {
    Scenario {
        name,
        title,
        section,
        storage: StorageKind::Memory,
        programs: ALL,
        syncs: SyncPolicy::Never,
        work: Work::Load {
            workload,
            fill: None,
        },
        displayed,
        seconds_max: f64::MAX,
        measures_device: false,
    }
}

/// All scenarios in the order in which they run.
pub(crate) fn all() -> Vec<Scenario> {
    let mut all = produce_scenarios();
    all.extend(read_scenarios());
    all.extend(other_scenarios());
    all.extend(storage::scenarios());
    all
}

impl Scenario {
    /// Whether a name from the command line selects this scenario: a prefix of its name, or
    /// `storage` for all scenarios of the storage engine.
    pub(crate) fn matches_name(&self, name: &str) -> bool {
        let storage = matches!(
            self.section,
            Section::SyncedSizes
                | Section::Partitions
                | Section::Recovery
                | Section::Compaction
                | Section::Backlog
        );
        self.name.starts_with(name) || (storage && name == "storage")
    }

    /// The number of repeats for a program, given the requested number.
    pub(crate) fn repeats(&self, program: Program, requested: u32) -> u32 {
        if self.programs.contains(&program) {
            requested
        } else {
            0
        }
    }
}

/// The scenarios that measure the broker's CPU time for Produce requests of various shapes. Those
/// that write gigabytes per second are kept short.
fn produce_scenarios() -> Vec<Scenario> {
    let all_partitions = Workload {
        mode: Mode::Produce {
            arrivals: Arrivals::Closed { window: 5 },
            partitions_per_request: PARTITIONS,
        },
        ..produce_workload(1, 1000, 5)
    };

    let many_connections = Workload {
        connections: 100,
        ..produce_workload(1, 1000, 1)
    };
    let scenario_of = |name, title, workload, shown| {
        load_scenario(name, title, Section::Produce, workload, shown)
    };
    let time_limited = |scenario: Scenario| Scenario {
        seconds_max: WRITING_SECONDS_MAX,
        ..scenario
    };
    vec![
        scenario_of(
            "produce-1k",
            "1 record of 1 KB",
            produce_workload(1, 1000, 5),
            &[PER_REQUEST],
        ),
        time_limited(scenario_of(
            "produce-16k",
            "16 records of 1 KB",
            produce_workload(16, 1000, 5),
            &[PER_GB, PER_REQUEST],
        )),
        time_limited(scenario_of(
            "produce-64k",
            "64 records of 1 KB",
            produce_workload(64, 1000, 5),
            &[PER_GB],
        )),
        time_limited(scenario_of(
            "produce-1m",
            "1,000 records of 1 KB",
            produce_workload(1000, 1000, 3),
            &[PER_GB],
        )),
        scenario_of(
            "produce-16p",
            "16 partitions, 1 KB each",
            all_partitions,
            &[PER_BATCH],
        ),
        scenario_of(
            "produce-100c",
            "100 connections, 1 KB, 1 in flight",
            many_connections,
            &[PER_REQUEST],
        ),
        time_limited(scenario_of(
            "produce-100b",
            "160 records of 100 B",
            produce_workload(160, 100, 5),
            &[RECORDS, PER_GB],
        )),
        time_limited(scenario_of(
            "size-10",
            "1,000 records of 10 B",
            produce_workload(1000, 10, 5),
            &[PER_GB, RECORDS],
        )),
        time_limited(scenario_of(
            "size-10k",
            "1 record of 10 KB",
            produce_workload(1, 10_000, 5),
            &[PER_GB],
        )),
        time_limited(scenario_of(
            "size-100k",
            "1 record of 100 KB",
            produce_workload(1, 100_000, 5),
            &[PER_GB],
        )),
        time_limited(scenario_of(
            "size-1m",
            "1 record of 1 MB",
            produce_workload(1, 1_000_000, 3),
            &[PER_GB],
        )),
    ]
}

/// The scenarios that measure Fetch throughput, fan-out, and end-to-end latency.
fn read_scenarios() -> Vec<Scenario> {
    let fetch = |name, title, response_bytes| {
        let workload = Workload {
            mode: Mode::Fetch {
                window: 1,
                response_bytes,
                rate_max: None,
            },
            ..produce_workload(16, 1000, 1)
        };
        let filled = fill_workload(
            BatchShape {
                records: 16,
                value_bytes: 1000,
            },
            8_000.0,
            2.0,
        );
        Scenario {
            work: Work::Load {
                workload: workload.clone(),
                fill: Some(filled),
            },
            ..load_scenario(
                name,
                title,
                Section::Fetch,
                workload,
                &[PER_GB, PER_REQUEST],
            )
        }
    };
    const LATENCY: &[DisplayedMetric] = &[
        DisplayedMetric {
            key: "e2e_p99_us",
            label: "p99",
            unit: "ms",
            scale: 0.001,
        },
        DisplayedMetric {
            key: "e2e_p50_us",
            label: "p50",
            unit: "ms",
            scale: 0.001,
        },
        DisplayedMetric {
            key: "e2e_p999_us",
            label: "p99.9",
            unit: "ms",
            scale: 0.001,
        },
        CORE,
    ];
    vec![
        fetch("fetch-64k", "64 KB responses", 65_536),
        fetch("fetch-1m", "1 MB responses", 1_048_576),
        load_scenario(
            "fan-out",
            "10 consumers at the tail of one partition",
            Section::Fetch,
            end_to_end_workload(1_000.0, 16, 10),
            &[PER_GB_READ, CORE],
        ),
        load_scenario(
            "e2e-1k",
            "1,000 records of 1 KB per second",
            Section::Latency,
            end_to_end_workload(1_000.0, 1, 1),
            LATENCY,
        ),
        load_scenario(
            "e2e-5k",
            "5,000 records of 1 KB per second",
            Section::Latency,
            end_to_end_workload(5_000.0, 1, 1),
            LATENCY,
        ),
    ]
}

/// The scenarios that measure synced writes, many consumer groups, memory and startup.
fn other_scenarios() -> Vec<Scenario> {
    const ACKS: &[DisplayedMetric] = &[
        metric("requests_per_second", "acknowledgements", "acks/s"),
        DisplayedMetric {
            key: "ack_p99_us",
            label: "p99",
            unit: "ms",
            scale: 0.001,
        },
        PER_REQUEST,
    ];
    const GROUPS: &[DisplayedMetric] = &[
        CORE,
        metric("cpu_us_per_request", "CPU per commit", "µs"),
        DisplayedMetric {
            key: "ack_p99_us",
            label: "commit p99",
            unit: "ms",
            scale: 0.001,
        },
    ];
    const MEMORY: &[DisplayedMetric] = &[
        metric("idle_rss_mb", "resident, idle", "MB"),
        metric("connections_rss_mb", "resident, 10,000 connections", "MB"),
        metric("load_rss_mb", "resident, under load", "MB"),
        metric("idle_pss_mb", "proportional (PSS), idle", "MB"),
        metric("idle_threads", "threads", ""),
        metric("idle_descriptors", "file descriptors, idle", ""),
    ];
    const START: &[DisplayedMetric] = &[
        metric("first_ack_ms", "first acknowledged produce", "ms"),
        metric("listening_ms", "accepts connections", "ms"),
    ];

    let synced = |name, title, connections| Scenario {
        storage: StorageKind::Disk,
        syncs: SyncPolicy::Always,
        programs: BROKERS,
        ..load_scenario(
            name,
            title,
            Section::Synced,
            Workload {
                connections,
                ..produce_workload(1, 1000, 1)
            },
            ACKS,
        )
    };

    let groups = Workload {
        mode: Mode::Groups {
            groups: 1000,
            members: 10,
            interval_ms: 1000,
        },
        ..produce_workload(1, 1000, 1)
    };
    vec![
        synced("synced-1c", "1 connection", 1),
        synced("synced-100c", "100 connections", 100),
        Scenario {
            storage: StorageKind::Disk,
            programs: BROKERS,
            ..load_scenario(
                "groups",
                "1,000 groups of 10 members that commit every second",
                Section::Groups,
                groups,
                GROUPS,
            )
        },
        Scenario {
            work: Work::Memory {
                connections: 10_000,
                load: produce_workload(16, 1000, 5),
            },
            programs: BROKERS,
            ..load_scenario(
                "memory",
                "a fresh process",
                Section::Memory,
                produce_workload(16, 1000, 5),
                MEMORY,
            )
        },
        Scenario {
            work: Work::Start,
            storage: StorageKind::Disk,
            programs: BROKERS,
            ..load_scenario(
                "start",
                "with one topic",
                Section::Start,
                produce_workload(1, 1000, 1),
                START,
            )
        },
    ]
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn workloads_are_valid_and_names_unique() {
        let mut names = BTreeSet::new();
        for scenario in all().into_iter().chain(cluster()) {
            assert!(
                names.insert(scenario.name),
                "there are two scenarios named {}",
                scenario.name
            );
            assert!(!scenario.displayed.is_empty());
            match &scenario.work {
                Work::Load { workload, fill } => {
                    workload.check().unwrap();
                    fill.iter().for_each(|fill| fill.check().unwrap());
                }
                Work::Memory { load, .. }
                | Work::Partitions { load, .. }
                | Work::Compaction { load, .. }
                | Work::Backlog { load, .. } => load.check().unwrap(),
                Work::Start
                | Work::Recovery { .. }
                | Work::Failover { .. }
                | Work::Coordinated(_) => {}
            }
        }

        let plotted = RECORD_SIZE_SCENARIOS.iter().map(|(_, _, name)| *name);
        let plotted = plotted.chain(PARTITION_COUNTS.iter().map(|(_, _, name)| *name));
        for name in plotted.chain(SYNCED_CELLS.iter().flatten().map(|(name, _)| *name)) {
            assert!(
                names.contains(name),
                "a plot uses the unknown scenario {name}"
            );
        }
    }
}
