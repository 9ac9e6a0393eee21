//! What a seed chooses before its run: the nodes, their settings, the workloads and the kinds of
//! fault.
//!
//! Each seed takes only a few of each, because a rare bug often needs the absence of something.

mod fault_kind;
mod workload;

use std::ops::RangeInclusive;
use std::time::Duration;

use anyhow::{Result, anyhow};
use broker::config::{BrokerConfig, Settings};

pub(crate) use self::fault_kind::FaultKind;
pub(crate) use self::workload::Workload;
use crate::network::{KAFKA_PORT, address};
use crate::random;

pub(crate) const DATA_DIR: &str = "/data";
/// All hosts share this directory. It has the bucket, and the address of the mirror's source.
pub(crate) const SHARED_DIR: &str = "/shared";
/// The name of the mirror, and of its source.
pub(crate) const MIRROR_NAME: &str = "main";

const MIRROR_NODES: RangeInclusive<usize> = 7..=9;

/// Each setting with its choices. Short times make rare paths frequent.
const SETTING_CHOICES: &[(&str, &[i64])] = &[
    ("group.initial.rebalance.delay.ms", &[0]),
    ("group.min.session.timeout.ms", &[1_000]),
    ("group.share.delivery.count.limit", &[25]),
    ("group.share.max.delivery.count.limit", &[25]),
    ("group.share.min.record.lock.duration.ms", &[1_000]),
    ("group.share.record.lock.duration.ms", &[2_000]),
    ("log.cleaner.backoff.ms", &[500, 15_000]),
    ("log.cleaner.dedupe.buffer.size", &[1 << 20]),
    ("log.flush.offset.checkpoint.interval.ms", &[1_000, 60_000]),
    ("log.retention.check.interval.ms", &[1_000]),
    ("log.roll.ms", &[500, 5_000, 3_600_000]),
    ("log.segment.delete.delay.ms", &[0, 60_000]),
    ("mqtt.state.topic.num.partitions", &[1, 3]),
    ("offsets.topic.num.partitions", &[1, 2]),
    ("remote.log.manager.task.interval.ms", &[100, 500]),
    ("remote.storage.check.interval.ms", &[2_000, 60_000]),
    ("remote.storage.delete.grace.ms", &[0, 2_000]),
    ("replica.lag.time.max.ms", &[2_000, 10_000]),
    ("rocketmq.transaction.check.interval.ms", &[2_000]),
    ("service.state.topic.num.partitions", &[1, 2]),
    ("share.coordinator.state.topic.num.partitions", &[1, 3]),
    ("transaction.state.log.num.partitions", &[1, 2]),
];

/// One of the two clusters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Site {
    Main,
    Mirror,
}

impl Site {
    pub(crate) fn of(node: usize) -> Site {
        if MIRROR_NODES.contains(&node) {
            Site::Mirror
        } else {
            Site::Main
        }
    }
}

#[derive(Debug)]
pub(crate) struct Plan {
    /// The number of nodes that form the main cluster at the start.
    pub size: usize,
    /// That of the topics which the workloads on Kafka's protocol create.
    pub replication_factor: usize,
    pub workloads: Vec<Workload>,
    pub faults: Vec<FaultKind>,
    pub has_tiers: bool,
    pub has_mirror: bool,
    pub has_tiny_limits: bool,
    pub counts_syncs: bool,
    /// The step of virtual time. Each message and each turn of a thread takes about one, so a long
    /// step widens races.
    pub tick: Duration,
    /// Most runs are short, because a later fault often frees what an earlier one has left stuck.
    pub faulty_time: Duration,
    /// Packet loss between nodes, which outlasts the other faults.
    pub loses_one_in: Option<usize>,
    /// The link sends one in so many requests twice, of all types whose effect allows that.
    pub repeats_one_in: Option<usize>,
    settings: Vec<String>,
}

const HEAVY_LOSS_ONE_IN: usize = 10;

impl Plan {
    pub(crate) fn has_heavy_packet_loss(&self) -> bool {
        self.loses_one_in == Some(HEAVY_LOSS_ONE_IN)
    }
    /// Draws the plan of a simulation run from the seed: the cluster's size, workloads, kinds of
    /// fault and broker settings.
    pub(crate) fn random() -> Plan {
        let has_tiers = random::one_in(4);
        let mut faults = Vec::from_iter(FaultKind::ALL.into_iter().filter(|_| random::one_in(3)));
        faults.retain(|kind| has_tiers || *kind != FaultKind::BucketOutage);
        // Each run has at least one kind of fault that takes a node away.
        faults.push(random::pick(&[
            FaultKind::Kill,
            FaultKind::PowerCut,
            FaultKind::Freeze,
            FaultKind::Isolation,
        ]));

        let mut plan = Plan {
            size: random::pick(&[3, 3, 3, 3, 4, 5]),
            replication_factor: 3,
            workloads: Workload::ALL
                .into_iter()
                .filter(|_| random::one_in(6))
                .collect(),
            faults,
            has_tiers,
            has_mirror: random::one_in(12),
            has_tiny_limits: !random::one_in(4),
            counts_syncs: false,
            tick: Duration::from_millis(random::pick(&[1, 4, 4, 8, 8])),
            faulty_time: Duration::from_secs(random::pick(&[2, 3, 4, 6, 15])),
            loses_one_in: random::pick(&[None, None, Some(100), Some(25), Some(HEAVY_LOSS_ONE_IN)]),
            repeats_one_in: random::pick(&[None, None, Some(100), Some(20)]),
            settings: SETTING_CHOICES
                .iter()
                .map(|(name, values)| format!("{name}={}", random::pick(values)))
                .collect(),
        };

        // These are drawn last, so that the seeds of `seeds.txt` keep the rest of their plans.
        if random::one_in(4) {
            plan.faults.push(FaultKind::HeldRequests);
        }
        if random::one_in(if plan.faults.contains(&FaultKind::HeldRequests) {
            2
        } else {
            8
        }) {
            plan.workloads.push(Workload::Purges);
        }
        if random::one_in(6) {
            plan.workloads.push(Workload::Claims);
        }
        if random::one_in(3) {
            plan.faults.push(FaultKind::Straggler);
        }
        plan
    }

    /// Whether `seed` gets the workload `JetStream`. One more draw would change the run of every
    /// seed, so this takes a remainder that none of the older seeds of `seeds.txt` has.
    pub(crate) fn is_jetstream_seed(seed: u64) -> bool {
        seed % 12 == 7
    }

    /// A plan in which stragglers lose committed records again and again. Each node has a replica
    /// of the workloads' topics. A node may also be drained, or lose its disk.
    pub(crate) fn for_stragglers() -> Plan {
        let plan = Plan::random();
        let mut faults = vec![FaultKind::Straggler; 4];
        faults.extend(
            [FaultKind::Wipe, FaultKind::Drain]
                .into_iter()
                .filter(|_| random::one_in(3)),
        );
        Plan {
            replication_factor: plan.size,
            faults,
            has_mirror: false,
            // A straggler would fill a tiny window at once.
            has_tiny_limits: false,
            faulty_time: Duration::from_secs(10),
            loses_one_in: None,
            ..plan
        }
    }

    /// A plan that tests requests which arrive after their node was fenced: three nodes are
    /// isolated in turn, while a client purges an AMQP queue.
    pub(crate) fn for_late_requests() -> Plan {
        Plan {
            size: 3,
            workloads: vec![Workload::Purges],
            faults: vec![FaultKind::HeldRequests],
            has_tiers: false,
            has_mirror: false,
            faulty_time: Duration::from_secs(40),
            loses_one_in: None,
            ..Plan::random()
        }
    }

    /// A plan that counts the disk syncs for which each acknowledgement waits: all protocols on
    /// three nodes without faults. See [`crate::syncs`].
    pub(crate) fn for_syncs() -> Plan {
        let least_aggressive_settings = SETTING_CHOICES
            .iter()
            .filter_map(|(name, values)| Some(format!("{name}={}", values.last()?)));
        Plan {
            size: 3,
            replication_factor: 3,
            workloads: Workload::ALL
                .into_iter()
                .filter(|workload| *workload != Workload::Backups)
                .collect(),
            faults: Vec::new(),
            has_tiers: false,
            has_mirror: false,
            has_tiny_limits: false,
            counts_syncs: true,
            tick: Duration::from_millis(1),
            faulty_time: Duration::ZERO,
            repeats_one_in: None,
            loses_one_in: None,
            // Retention would wait for the lock of a trim that is syncing, and so block the
            // simulator. With few partitions, transactions share one, and a verification waits for
            // the sync of another transaction.
            settings: least_aggressive_settings
                .filter(|setting| {
                    !setting.starts_with("log.retention")
                        && !setting.starts_with("transaction.state")
                })
                .collect(),
        }
    }

    pub(crate) fn initial_nodes(&self) -> impl Iterator<Item = usize> {
        (1..=self.size).chain(MIRROR_NODES.filter(|_| self.has_mirror))
    }

    /// The Kafka addresses of a cluster's initial nodes, separated by commas. A random one comes
    /// first.
    pub(crate) fn bootstrap_servers(&self, site: Site) -> String {
        let nodes = self.initial_nodes().filter(|node| Site::of(*node) == site);
        let mut addresses = Vec::from_iter(nodes.map(|node| address(node, KAFKA_PORT).to_string()));

        let first = random::below(addresses.len());
        addresses.rotate_left(first);
        addresses.join(",")
    }

    /// The configuration of one node: its identity and addresses, what the plan's workloads and
    /// faults need, and the settings that the seed has drawn.
    pub(crate) fn broker_config(&self, node: usize) -> Result<BrokerConfig> {
        let protocols = Vec::from_iter(self.workloads.iter().map(|workload| workload.protocol()));
        let mut node_settings = vec![
            format!("node.id={node}"),
            format!("listeners=PLAINTEXT://{}", address(node, KAFKA_PORT)),
            format!("cluster.join={}", self.bootstrap_servers(Site::of(node))),
            format!("log.dirs={DATA_DIR}"),
            format!("protocols={}", protocols.join(",")),
            "http.listeners=".to_owned(),
            "rocketmq.listeners=".to_owned(),
        ];
        match Site::of(node) {
            Site::Mirror => node_settings.push(format!("mirror.sources.dir={SHARED_DIR}")),
            Site::Main if self.has_tiers => {
                node_settings.push(format!("remote.storage.url=file://{SHARED_DIR}/bucket"));
            }
            Site::Main => {}
        }
        // The scrubber has to find the flipped bit before the run ends.
        if self.faults.contains(&FaultKind::Damage) {
            node_settings.push("log.scrub.interval.ms=5000".to_owned());
        }

        let mut settings = Settings::new();
        for setting in node_settings.iter().chain(&self.settings) {
            settings.set_flag(setting)?;
        }
        BrokerConfig::from_settings(settings).map_err(|errors| anyhow!("{errors:?}"))
    }
}
