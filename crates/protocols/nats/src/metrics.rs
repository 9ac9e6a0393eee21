//! What this process counts of the messages on subjects, and of its streams.

use crate::driver::shards::HostedActors;
use actors::ServiceStats;
use broker::activity::drops::{self, DropDetails};
use monitor::metrics::{Metric, Samples, Scrape, counter, gauge};
use parking_lot::Mutex;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::sync::{Arc, Weak};

/// Open NATS connections.
pub(crate) static CONNECTIONS: AtomicUsize = AtomicUsize::new(0);
/// Messages that clients published.
pub(crate) static PUBLISHED: AtomicU64 = AtomicU64::new(0);
/// Messages that were sent to subscribers.
pub(crate) static DELIVERED: AtomicU64 = AtomicU64::new(0);
/// Subscribers that were cut off.
pub(crate) static SLOW_CONSUMERS: AtomicU64 = AtomicU64::new(0);

static DROPPED: [AtomicU64; DropReason::ALL.len()] =
    [const { AtomicU64::new(0) }; DropReason::ALL.len()];

/// The nodes of this process. A scrape has no other way to their streams.
static STREAM_HOSTS: Mutex<Vec<Weak<dyn StreamHost>>> = Mutex::new(Vec::new());

/// A node that leads streams of JetStream.
pub(crate) trait StreamHost: Send + Sync {
    /// Adds the streams that it leads now.
    fn add_stream_totals(&self, totals: &mut StreamTotals);
}

/// The sums over some streams.
#[derive(Default)]
pub(crate) struct StreamTotals {
    pub streams: usize,
    pub consumers: usize,
    pub messages: u64,
    pub bytes: u64,
    pub index_bytes: usize,
}

/// Why a message was not delivered or stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DropReason {
    /// The publisher may not write the subject.
    Denied,
    /// Too much waits for the connection to another node.
    Overloaded,
    /// The leader of a call's actor is missing or changing.
    NoLeader,
    /// The topic has not confirmed a stored event.
    NotStored,
    /// Retention deleted a range of the log before a subscriber had read it. This counts ranges.
    DeletedByRetention,
    /// A limit of a stream removed a message before a durable consumer had settled it.
    StreamLimit,
}

impl DropReason {
    /// All reasons, with their labels.
    const ALL: [(DropReason, &str); 6] = [
        (DropReason::Denied, "denied"),
        (DropReason::Overloaded, "overloaded"),
        (DropReason::NoLeader, "no_leader"),
        (DropReason::NotStored, "not_stored"),
        (DropReason::DeletedByRetention, "overtaken"),
        (DropReason::StreamLimit, "stream_limit"),
    ];

    /// Counts one dropped message.
    pub(crate) fn record(self) {
        self.record_in(None, 1);
    }

    /// Counts dropped messages of a topic.
    pub(crate) fn record_in(self, topic: Option<&str>, count: u64) {
        // The authorizer records its own denials.
        if self != DropReason::Denied {
            let details = DropDetails {
                topic,
                ..DropDetails::default()
            };
            drops::record("nats", DropReason::ALL[self as usize].1, count, details);
        }
        DROPPED[self as usize].fetch_add(count, Relaxed);
    }

    fn total(self) -> u64 {
        DROPPED[self as usize].load(Relaxed)
    }
}

/// The rows for the table of metrics.
#[rustfmt::skip]
pub static METRICS: &[Metric] = &[
    gauge("walser_nats_connections", "Open NATS connections.", |_, out| out.add_unlabeled(CONNECTIONS.load(Relaxed))),
    counter("walser_nats_published", "Messages that clients published on subjects.", |_, out| out.add_unlabeled(PUBLISHED.load(Relaxed))),
    counter("walser_nats_delivered", "Messages sent to the subscribers of subjects.", |_, out| out.add_unlabeled(DELIVERED.load(Relaxed))),
    counter("walser_nats_slow_consumers", "Subscribers that were cut off because they read too slowly.",
        |_, out| out.add_unlabeled(SLOW_CONSUMERS.load(Relaxed))),
    counter("walser_nats_dropped", "Messages on subjects that were refused, found no room on their way, or were removed before their delivery.", dropped)
        .panel("NATS drops", "reason"),
    gauge("walser_jetstream_streams", "Streams of JetStream that this node leads.", |_, out| out.add_unlabeled(stream_totals().streams)),
    gauge("walser_jetstream_consumers", "The consumers of those streams.", |_, out| out.add_unlabeled(stream_totals().consumers)),
    gauge("walser_jetstream_messages", "The messages that those streams hold.", |_, out| out.add_unlabeled(stream_totals().messages)),
    gauge("walser_jetstream_bytes", "The size of those messages, as max_bytes counts it.", |_, out| out.add_unlabeled(stream_totals().bytes)),
    gauge("walser_jetstream_index_bytes", "The memory of the indexes of those streams.", |_, out| out.add_unlabeled(stream_totals().index_bytes)),
    gauge("walser_actors", "Live actors that this node coordinates.", |scrape, out| out.add_unlabeled(actor_totals(scrape).0.live)),
    gauge("walser_actors_waiting", "Calls that wait for those actors, or run.", |scrape, out| out.add_unlabeled(actor_totals(scrape).0.waiting)),
    gauge("walser_actors_stored_bytes", "The memory of their states, reminders and stored replies.",
        |scrape, out| out.add_unlabeled(actor_totals(scrape).1)),
];

fn dropped(_: &Scrape, out: &mut Samples<'_>) {
    for (reason, label) in DropReason::ALL {
        out.add(&[("reason", label)], reason.total());
    }
}

/// Counts the streams of a node in the metrics, for as long as the node exists.
pub(crate) fn register_stream_host<H: StreamHost + 'static>(host: &Arc<H>) {
    let host: Weak<H> = Arc::downgrade(host);
    let mut hosts = STREAM_HOSTS.lock();
    hosts.retain(|earlier| earlier.strong_count() > 0);
    hosts.push(host);
}

fn stream_totals() -> StreamTotals {
    let hosts = Vec::from_iter(STREAM_HOSTS.lock().iter().filter_map(Weak::upgrade));
    let mut totals = StreamTotals::default();
    for host in hosts {
        host.add_stream_totals(&mut totals);
    }
    totals
}

/// The stats of all services on this node together, and the memory of what their actors have
/// stored.
fn actor_totals(scrape: &Scrape) -> (ServiceStats, usize) {
    let mut stats = ServiceStats::default();
    let mut stored_bytes = 0;
    scrape.for_each_machine(|HostedActors { shard, .. }| {
        stats = shard
            .stats()
            .fold(stats, |sum, (_, service_stats)| sum + service_stats);
        stored_bytes += shard.stored_bytes();
    });
    (stats, stored_bytes)
}
