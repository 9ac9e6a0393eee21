//! The scenarios of the storage engine: syncs by batch size, partitions, recovery, compaction, and
//! a backlog.

use walser_bench::{Arrivals, BatchShape, Mode, Workload};

use super::{
    BROKERS, DisplayedMetric, Scenario, Section, StorageKind, SyncPolicy, Work,
    end_to_end_workload, load_scenario, metric, produce_workload,
};
use crate::brokers::Program;

/// For scenarios in which Kafka would take too long or does not start with default limits.
const WALSER: &[Program] = &[Program::Walser];

const MILLISECONDS: f64 = 0.001;

/// The numbers of connections in the synced scenarios. Each connection has its own partition and
/// one request in flight.
pub(crate) const SYNCED_CONNECTIONS: [u32; 3] = [1, 4, 100];

/// The batch sizes in bytes. The batches consist of 1 KB records.
pub(crate) const SYNCED_SIZES: [(f64, &str); 4] = [
    (1e3, "1 KB"),
    (16e3, "16 KB"),
    (64e3, "64 KB"),
    (1e6, "1 MB"),
];

/// The names and titles of the synced scenarios: one row per batch size, one column per number of
/// connections.
pub(crate) const SYNCED_CELLS: [[(&str, &str); 3]; 4] = [
    [
        ("synced-1k-1c", "1 KB, 1 connection"),
        ("synced-1k-4c", "1 KB, 4 connections"),
        ("synced-1k-100c", "1 KB, 100 connections"),
    ],
    [
        ("synced-16k-1c", "16 KB, 1 connection"),
        ("synced-16k-4c", "16 KB, 4 connections"),
        ("synced-16k-100c", "16 KB, 100 connections"),
    ],
    [
        ("synced-64k-1c", "64 KB, 1 connection"),
        ("synced-64k-4c", "64 KB, 4 connections"),
        ("synced-64k-100c", "64 KB, 100 connections"),
    ],
    [
        ("synced-1m-1c", "1 MB, 1 connection"),
        ("synced-1m-4c", "1 MB, 4 connections"),
        ("synced-1m-100c", "1 MB, 100 connections"),
    ],
];

/// The names and titles of the synced scenarios that keep as many requests in flight as a Java
/// producer does by default.
const SYNCED_IN_FLIGHT: [(&str, &str); 2] = [
    ("synced-1k-100c-5", "1 KB, 100 connections, 5 in flight"),
    ("synced-16k-100c-5", "16 KB, 100 connections, 5 in flight"),
];

/// The default of `max.in.flight.requests.per.connection`.
const IN_FLIGHT_BY_DEFAULT: u32 = 5;

/// The numbers of partitions, with the scenario for each.
pub(crate) const PARTITION_COUNTS: [(u32, &str, &str); 5] = [
    (1, "1", "partitions-1"),
    (100, "100", "partitions-100"),
    (1_000, "1,000", "partitions-1k"),
    (10_000, "10,000", "partitions-10k"),
    (100_000, "100,000", "partitions-100k"),
];

const GIB: u64 = 1 << 30;

pub(super) fn scenarios() -> Vec<Scenario> {
    let mut all = synced();
    all.extend(partitions());
    all.extend(recovery());
    all.extend([compaction(), backlog()]);
    all
}

/// The scenarios that sync each batch before its acknowledgement, for each batch size and number of
/// connections.
fn synced() -> Vec<Scenario> {
    const SHOWN: &[DisplayedMetric] = &[
        metric("requests_per_second", "acknowledgements", "acks/s"),
        metric("mb_per_second", "throughput", "MB/s"),
        DisplayedMetric {
            key: "ack_p99_us",
            label: "p99",
            unit: "ms",
            scale: MILLISECONDS,
        },
        DisplayedMetric {
            key: "device_share",
            label: "share of the limit for overwritten files",
            unit: "%",
            scale: 100.0,
        },
        DisplayedMetric {
            key: "growing_share",
            label: "share of the limit for growing files",
            unit: "%",
            scale: 100.0,
        },
    ];

    let of = |name, title, workload| Scenario {
        storage: StorageKind::Disk,
        syncs: SyncPolicy::Always,
        programs: BROKERS,
        seconds_max: 1.5,
        measures_device: true,
        ..load_scenario(name, title, Section::SyncedSizes, workload, SHOWN)
    };

    let mut all = Vec::new();
    for (records, cells) in [1, 16, 64, 1000].into_iter().zip(SYNCED_CELLS) {
        for (connections, (name, title)) in SYNCED_CONNECTIONS.into_iter().zip(cells) {
            let workload = Workload {
                connections,
                partitions: connections,
                ..produce_workload(records, 1000, 1)
            };
            all.push(of(name, title, workload));
        }
    }

    for (records, (name, title)) in [1, 16].into_iter().zip(SYNCED_IN_FLIGHT) {
        let workload = Workload {
            connections: 100,
            partitions: 100,
            ..produce_workload(records, 1000, IN_FLIGHT_BY_DEFAULT)
        };
        all.push(of(name, title, workload));
    }
    all
}

/// One scenario for each number of partitions. Only Walser runs those with more than 10,000.
fn partitions() -> Vec<Scenario> {
    const SHOWN: &[DisplayedMetric] = &[
        metric("create_ms", "creation per partition", "ms"),
        metric("rest_kb_per_partition", "memory per partition, idle", "KB"),
        metric("rest_rss_mb", "resident, idle", "MB"),
        metric("rest_descriptors", "file descriptors, idle", ""),
        DisplayedMetric {
            key: "rest_core_share",
            label: "CPU, idle",
            unit: "% of a core",
            scale: 100.0,
        },
        metric("mb_per_second", "produce to all partitions", "MB/s"),
        metric(
            "synced_mb_per_second",
            "the same with every batch synced",
            "MB/s",
        ),
    ];
    PARTITION_COUNTS
        .iter()
        .map(|&(count, title, name)| {
            let load = Workload {
                partitions: count,
                ..produce_workload(16, 1000, 5)
            };
            Scenario {
                work: Work::Partitions {
                    count,
                    load: load.clone(),
                },
                storage: StorageKind::Disk,
                programs: if count > 10_000 { WALSER } else { BROKERS },
                seconds_max: 2.0,
                ..super::load_scenario(name, title, Section::Partitions, load, SHOWN)
            }
        })
        .collect()
}

fn recovery() -> Vec<Scenario> {
    const SHOWN: &[DisplayedMetric] = &[
        metric(
            "killed_first_ack_ms",
            "kill -9 to an acknowledged produce",
            "ms",
        ),
        metric(
            "killed_all_ms",
            "kill -9 to a response for every partition",
            "ms",
        ),
        metric("stop_ms", "clean stop", "ms"),
        metric(
            "clean_first_ack_ms",
            "clean start to an acknowledged produce",
            "ms",
        ),
        metric(
            "clean_all_ms",
            "clean start to a response for every partition",
            "ms",
        ),
    ];
    let of = |name, title, bytes, programs| Scenario {
        work: Work::Recovery {
            partitions: 10_000,
            bytes,
        },
        storage: StorageKind::Disk,
        programs,
        ..load_scenario(
            name,
            title,
            Section::Recovery,
            produce_workload(1, 1000, 1),
            SHOWN,
        )
    };
    vec![
        of(
            "recovery-10k",
            "10,000 partitions",
            10_000 * 16_000,
            BROKERS,
        ),
        of(
            "recovery-10gib",
            "10,000 partitions, 10 GiB",
            10 * GIB,
            WALSER,
        ),
    ]
}

fn compaction() -> Scenario {
    const SHOWN: &[DisplayedMetric] = &[
        metric(
            "cleaned_mb_per_cpu_second",
            "compacted per core",
            "MB/s, higher is better",
        ),
        metric(
            "cleaned_mb_per_second",
            "compacted",
            "MB/s, higher is better",
        ),
        DisplayedMetric {
            key: "alone_p99_us",
            label: "produce p99, idle cleaner",
            unit: "ms",
            scale: MILLISECONDS,
        },
        DisplayedMetric {
            key: "beside_p99_us",
            label: "produce p99, busy cleaner",
            unit: "ms",
            scale: MILLISECONDS,
        },
        metric("beside_to_alone", "rise of a producer's p99", "times"),
    ];
    let load = Workload {
        mode: Mode::Produce {
            arrivals: Arrivals::Constant { rate: 1_000.0 },
            partitions_per_request: 1,
        },
        ..produce_workload(1, 1000, 1)
    };
    Scenario {
        work: Work::Compaction {
            bytes: 3 * GIB / 2,
            load: load.clone(),
        },
        storage: StorageKind::Disk,
        programs: BROKERS,
        ..super::load_scenario(
            "compaction",
            "1.5 GiB of 1 KB records, 200,000 keys",
            Section::Compaction,
            load,
            SHOWN,
        )
    }
}

fn backlog() -> Scenario {
    const SHOWN: &[DisplayedMetric] = &[
        DisplayedMetric {
            key: "alone_p99_us",
            label: "end-to-end p99, tail alone",
            unit: "ms",
            scale: MILLISECONDS,
        },
        DisplayedMetric {
            key: "beside_p99_us",
            label: "end-to-end p99, next to the scan",
            unit: "ms",
            scale: MILLISECONDS,
        },
        metric("beside_to_alone", "rise of the p99 at the tail", "times"),
        metric("scan_mb_per_second", "scan", "MB/s, higher is better"),
        DisplayedMetric {
            key: "scan_disk_share",
            label: "share of the scan read from disk",
            unit: "%",
            scale: 100.0,
        },
        DisplayedMetric {
            key: "synced_alone_p99_us",
            label: "end-to-end p99 when synced, tail alone",
            unit: "ms",
            scale: MILLISECONDS,
        },
        DisplayedMetric {
            key: "synced_beside_p99_us",
            label: "end-to-end p99 when synced, next to the scan",
            unit: "ms",
            scale: MILLISECONDS,
        },
        metric(
            "synced_beside_to_alone",
            "p99 when synced, next to the scan to alone",
            "times",
        ),
    ];
    let load = Workload {
        batch: BatchShape {
            records: 1,
            value_bytes: 1000,
        },
        ..end_to_end_workload(1_000.0, 1, 4)
    };
    Scenario {
        work: Work::Backlog {
            bytes: 8 * GIB,
            cache_bytes: 4 * GIB,
            load: load.clone(),
        },
        storage: StorageKind::Disk,
        programs: BROKERS,
        ..super::load_scenario(
            "backlog",
            "8 GiB read with 4 GiB of free memory",
            Section::Backlog,
            load,
            SHOWN,
        )
    }
}
