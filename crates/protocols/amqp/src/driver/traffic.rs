//! Counts what the clients of this node do, for each virtual host, queue and exchange. The counts
//! begin when the node starts.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use broker::Node;
use broker::topology::{Exchange, Name, Queue};
use parking_lot::{Mutex, RwLock};
use serde::{Deserialize, Serialize};

/// A rate is the average over at least this time.
const RATE_PERIOD: Duration = Duration::from_secs(5);
const EVENT_COUNT: usize = MessageEvent::Acknowledged as usize + 1;

/// What is counted. [`MessageStats`] are encoded by position, so a new event needs a new request
/// between nodes.
#[derive(Clone, Copy, Debug)]
pub(crate) enum MessageEvent {
    Published,
    /// An exchange has passed a message on to a queue.
    Routed,
    Confirmed,
    Unroutable,
    /// An unroutable message has gone back to its publisher.
    Returned,
    Delivered,
    DeliveredWithoutAck,
    /// By `basic.get`.
    Fetched,
    FetchedWithoutAck,
    FetchedNothing,
    Redelivered,
    Acknowledged,
}

/// A virtual host, a queue or an exchange whose events are counted.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum StatsSubject {
    Vhost(Arc<str>),
    /// The virtual host and the id of a queue.
    Queue(Arc<str>, u64),
    Exchange(Name),
}

/// The counts of one subject, and their rates.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct MessageStats {
    counts: [u64; EVENT_COUNT],
    rates: [f32; EVENT_COUNT],
}

#[derive(Default)]
struct EventCounters {
    counts: [AtomicU64; EVENT_COUNT],
    last_sample: Mutex<MessageStats>,
}

/// The counts of one virtual host. A queue or an exchange has none until a client uses it.
#[derive(Default)]
pub(crate) struct VhostTraffic {
    total: EventCounters,
    queues: RwLock<BTreeMap<u64, Box<EventCounters>>>,
    exchanges: RwLock<BTreeMap<Arc<str>, Box<EventCounters>>>,
}

/// The counts of all virtual hosts.
#[derive(Default)]
pub(crate) struct Traffic {
    vhosts: Mutex<BTreeMap<Arc<str>, Arc<VhostTraffic>>>,
    sampled_at: Mutex<Duration>,
}

impl MessageStats {
    #[cfg(all(feature = "amqp", feature = "http"))]
    pub(crate) fn count(&self, event: MessageEvent) -> u64 {
        self.counts[event as usize]
    }

    #[cfg(all(feature = "amqp", feature = "http"))]
    pub(crate) fn rate(&self, event: MessageEvent) -> f64 {
        self.rates[event as usize].into()
    }

    pub(crate) fn add(&mut self, other: &MessageStats) {
        for event in 0..EVENT_COUNT {
            self.counts[event] += other.counts[event];
            self.rates[event] += other.rates[event];
        }
    }
}

impl EventCounters {
    fn add(&self, event: MessageEvent, count: u64) {
        self.counts[event as usize].fetch_add(count, Relaxed);
    }

    fn snapshot(&self) -> MessageStats {
        let counts = self.counts.each_ref().map(|count| count.load(Relaxed));
        MessageStats {
            counts,
            rates: self.last_sample.lock().rates,
        }
    }

    /// Computes the rate of each event over the `seconds` since the last call.
    fn update_rates(&self, seconds: f32) {
        let mut last_sample = self.last_sample.lock();
        for event in 0..EVENT_COUNT {
            let count = self.counts[event].load(Relaxed);
            last_sample.rates[event] = (count - last_sample.counts[event]) as f32 / seconds;
            last_sample.counts[event] = count;
        }
    }
}

/// Adds to a counter of `key`. It takes the write lock only for a key that has no counters yet.
fn add_to_counter<K: Ord + Clone>(
    counters_by_key: &RwLock<BTreeMap<K, Box<EventCounters>>>,
    key: &K,
    event: MessageEvent,
    count: u64,
) {
    let has_counters = counters_by_key
        .read()
        .get(key)
        .map(|counters| counters.add(event, count))
        .is_some();
    if !has_counters {
        counters_by_key
            .write()
            .entry(key.clone())
            .or_default()
            .add(event, count);
    }
}

impl VhostTraffic {
    /// Counts for the virtual host alone.
    pub(crate) fn count(&self, event: MessageEvent, count: u64) {
        self.total.add(event, count);
    }

    /// Counts for a queue, and for its virtual host.
    pub(crate) fn count_for_queue(&self, queue: Option<&Queue>, event: MessageEvent, count: u64) {
        self.total.add(event, count);
        if let Some(queue) = queue {
            add_to_counter(&self.queues, &queue.id, event, count);
        }
    }

    /// Counts one message that a client has published to an exchange, and that was routed to
    /// `queues`.
    pub(crate) fn count_published(&self, exchange: &Exchange, queues: &[&Arc<Queue>]) {
        self.total.add(MessageEvent::Published, 1);
        add_to_counter(
            &self.exchanges,
            &exchange.name.local,
            MessageEvent::Published,
            1,
        );
        add_to_counter(
            &self.exchanges,
            &exchange.name.local,
            MessageEvent::Routed,
            queues.len() as u64,
        );
        for queue in queues {
            add_to_counter(&self.queues, &queue.id, MessageEvent::Published, 1);
        }
    }

    /// Computes the message rates of a virtual host over the last `seconds`, and drops the counters
    /// of deleted queues and exchanges. The metadata is read after taking each lock, so it includes
    /// every queue and exchange that was counted.
    fn update_rates(&self, node: &Node, vhost: &str, seconds: f32) {
        self.total.update_rates(seconds);

        let mut exchanges = self.exchanges.write();
        let image = node.image();
        exchanges.retain(|name, _| image.topology().exchange(vhost, name).is_some());
        exchanges
            .values()
            .for_each(|counters| counters.update_rates(seconds));
        drop(exchanges);

        let mut queues = self.queues.write();
        let image = node.image();
        let mut old_queues = std::mem::take(&mut *queues);
        for queue in image.topology().queues_in(vhost) {
            if old_queues.is_empty() {
                break;
            }
            queues.extend(old_queues.remove_entry(&queue.id));
        }
        queues
            .values()
            .for_each(|counters| counters.update_rates(seconds));
    }
}

impl Traffic {
    pub(crate) fn for_vhost(&self, vhost: &Arc<str>) -> Arc<VhostTraffic> {
        self.vhosts.lock().entry(vhost.clone()).or_default().clone()
    }

    /// Returns this node's message counts and rates for a virtual host, a queue or an exchange.
    /// `None` if nothing was counted for it.
    pub(crate) fn stats_of(&self, subject: &StatsSubject) -> Option<MessageStats> {
        let (StatsSubject::Vhost(vhost)
        | StatsSubject::Queue(vhost, _)
        | StatsSubject::Exchange(Name { host: vhost, .. })) = subject;
        let traffic = self.vhosts.lock().get(vhost)?.clone();
        match subject {
            StatsSubject::Vhost(_) => Some(traffic.total.snapshot()),
            StatsSubject::Queue(_, id) => traffic
                .queues
                .read()
                .get(id)
                .map(|counters| counters.snapshot()),
            StatsSubject::Exchange(name) => traffic
                .exchanges
                .read()
                .get(&name.local)
                .map(|counters| counters.snapshot()),
        }
    }

    /// Recomputes all message rates if their period has passed, and drops the counters of deleted
    /// virtual hosts.
    pub(crate) fn update_rates(&self, node: &Node, now: Duration) {
        let mut sampled_at = self.sampled_at.lock();
        let period = now.saturating_sub(*sampled_at);
        if period < RATE_PERIOD {
            return;
        }
        *sampled_at = now;

        let vhosts = {
            let mut vhosts = self.vhosts.lock();
            let image = node.image();
            vhosts.retain(|vhost, _| image.topology().has_host(vhost));
            vhosts.clone()
        };
        for (vhost, traffic) in vhosts {
            traffic.update_rates(node, &vhost, period.as_secs_f32());
        }
    }
}
