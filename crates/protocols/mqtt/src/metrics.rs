//! What MQTT counts in this process.

use crate::machine::{SessionShard, ShardStats};
use broker::activity::drops::{self, DropDetails};
use broker::queues::ConsumerKind;
use monitor::metrics::{Metric, Samples, Scrape, counter, gauge};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};

/// Open connections.
pub(crate) static CONNECTIONS: AtomicUsize = AtomicUsize::new(0);
/// Messages that clients published, and that are stored.
pub(crate) static PUBLISHED: AtomicU64 = AtomicU64::new(0);
/// Messages that were sent to subscribers.
pub(crate) static DELIVERED: AtomicU64 = AtomicU64::new(0);
/// How often a subscriber fell behind, and went on from the log.
pub(crate) static FELL_BEHIND: AtomicU64 = AtomicU64::new(0);

static DROPPED: [AtomicU64; Dropped::ALL.len()] = [const { AtomicU64::new(0) }; Dropped::ALL.len()];

/// Why a message was not stored, delivered or retained.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Dropped {
    /// The publisher may not write the name.
    Denied,
    /// The topic did not take the message.
    Refused,
    /// A message expired before its delivery, or while it was retained.
    Expired,
    /// A message is larger than its subscriber allows.
    TooLarge,
    /// A message with QoS 0 came while its subscriber was offline. Only those that a session reads
    /// past are counted.
    Offline,
    /// Retention removed a record where messages waited for a session. It may have had another
    /// name. A fetcher or a scan that is overtaken counts one.
    Overtaken,
    /// There was no capacity to retain a message.
    NotRetained,
    /// Compaction removed a record where messages waited for a session. It may have had another
    /// name.
    Compacted,
    /// A message waited for a session when its topic mapping was removed, or got another prefix.
    Unmapped,
    /// A message waited for a session when its topic was deleted.
    TopicDeleted,
    /// A denial hides a message from all members of a shared subscription, or from all that take
    /// messages while too many wait.
    Hidden,
    /// The retained will of a connection that ended with its node has yielded to a later
    /// connection.
    Superseded,
}

impl Dropped {
    /// All reasons, with their labels.
    const ALL: [(Dropped, &str); 12] = [
        (Dropped::Denied, "denied"),
        (Dropped::Refused, "refused"),
        (Dropped::Expired, "expired"),
        (Dropped::TooLarge, "too_large"),
        (Dropped::Offline, "offline_qos_0"),
        (Dropped::Overtaken, "overtaken"),
        (Dropped::NotRetained, "not_retained"),
        (Dropped::Compacted, "session_compacted"),
        (Dropped::Unmapped, "session_rule_removed"),
        (Dropped::TopicDeleted, "session_topic_deleted"),
        (Dropped::Hidden, "hidden_from_share"),
        (Dropped::Superseded, "will_superseded"),
    ];

    /// Counts one.
    pub(crate) fn count(self) {
        self.add(1);
    }

    /// Counts several.
    pub(crate) fn add(self, count: u64) {
        self.add_with_details(count, DropDetails::default());
    }

    /// Counts one message, and logs a detail such as its MQTT topic.
    pub(crate) fn count_with_detail(self, name: &str) {
        self.add_with_details(1, DropDetails::detail(name));
    }

    /// Counts several messages, and logs their details.
    pub(crate) fn add_with_details(self, count: u64, details: DropDetails<'_>) {
        // The authorizer logs its own denials.
        if self != Dropped::Denied {
            drops::record("mqtt", Dropped::ALL[self as usize].1, count, details);
        }
        DROPPED[self as usize].fetch_add(count, Relaxed);
    }

    fn total(self) -> u64 {
        DROPPED[self as usize].load(Relaxed)
    }
}

pub(crate) fn total_dropped() -> u64 {
    DROPPED.iter().map(|counter| counter.load(Relaxed)).sum()
}

/// The rows for the table of metrics.
#[rustfmt::skip]
pub static METRICS: &[Metric] = &[
    gauge("walser_mqtt_connections", "Open MQTT connections.", |_, out| out.add_unlabeled(CONNECTIONS.load(Relaxed)))
        .panel("MQTT connections", "instance"),
    gauge("walser_mqtt_sessions", "MQTT sessions that this node coordinates, with and without a connection.",
        |scrape, out| out.add_unlabeled(node_stats(scrape).sessions)),
    gauge("walser_mqtt_retained", "Retained messages that this node holds.",
        |scrape, out| out.add_unlabeled(node_stats(scrape).retained)),
    gauge("walser_mqtt_retained_bytes", "The memory of those messages.",
        |scrape, out| out.add_unlabeled(node_stats(scrape).retained_bytes)),
    counter("walser_mqtt_published", "Messages that MQTT clients published.", |_, out| out.add_unlabeled(PUBLISHED.load(Relaxed))),
    counter("walser_mqtt_delivered", "Messages sent to MQTT subscribers.", |_, out| out.add_unlabeled(DELIVERED.load(Relaxed)))
        .panel("MQTT deliveries", "instance"),
    counter("walser_mqtt_fell_behind", "Times that an MQTT subscriber fell behind, and went on from the log.",
        |_, out| out.add_unlabeled(FELL_BEHIND.load(Relaxed))),
    counter("walser_mqtt_dropped", "MQTT messages that were not stored, delivered or retained.", dropped)
        .panel("MQTT drops", "reason")
        .alert(["WalserMqttDrops", "warning", r#"increase(${reason=~"overtaken|not_retained"}[15m]) > 0"#, "0m"],
            "Retention deleted undelivered MQTT messages, or the retained store is full. Raise retention.ms or mqtt.max.retained.bytes."),
];

fn dropped(scrape: &Scrape, out: &mut Samples<'_>) {
    scrape.add_dropped_counts(out, ConsumerKind::Share);
    for (reason, label) in Dropped::ALL {
        out.add(&[("reason", label)], reason.total());
    }
}

fn node_stats(scrape: &Scrape) -> ShardStats {
    let mut shard_stats = Vec::new();
    scrape.for_each_machine(|shard: &SessionShard| shard_stats.push(shard.stats()));
    shard_stats.into_iter().sum()
}
