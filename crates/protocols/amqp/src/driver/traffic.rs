//! Counts what the clients of this node do, for each virtual host, queue and exchange. The counts begin when the node starts.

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
const EVENTS: usize = Event::Acknowledged as usize + 1;

/// What is counted. [`Totals`] are encoded by position, so a new event needs a new request between nodes.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Event {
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
pub(crate) enum Subject {
    Host(Arc<str>),
    /// The virtual host and the id of a queue.
    Queue(Arc<str>, u64),
    Exchange(Name),
}

/// The counts of one subject, and their rates.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Totals {
    counts: [u64; EVENTS],
    rates: [f32; EVENTS],
}

#[derive(Default)]
struct Counters {
    counts: [AtomicU64; EVENTS],
    sample: Mutex<Totals>,
}

/// The counts of one virtual host. A queue or an exchange has none until a client uses it.
#[derive(Default)]
pub(crate) struct HostTraffic {
    all: Counters,
    queues: RwLock<BTreeMap<u64, Box<Counters>>>,
    exchanges: RwLock<BTreeMap<Arc<str>, Box<Counters>>>,
}

/// The counts of all virtual hosts.
#[derive(Default)]
pub(crate) struct Traffic {
    hosts: Mutex<BTreeMap<Arc<str>, Arc<HostTraffic>>>,
    sampled_at: Mutex<Duration>,
}

impl Totals {
    #[cfg(all(feature = "amqp", feature = "http"))]
    pub(crate) fn count(&self, event: Event) -> u64 {
        self.counts[event as usize]
    }

    #[cfg(all(feature = "amqp", feature = "http"))]
    pub(crate) fn rate(&self, event: Event) -> f64 {
        self.rates[event as usize].into()
    }

    pub(crate) fn add(&mut self, other: &Totals) {
        for event in 0..EVENTS {
            self.counts[event] += other.counts[event];
            self.rates[event] += other.rates[event];
        }
    }
}

impl Counters {
    fn add(&self, event: Event, count: u64) {
        self.counts[event as usize].fetch_add(count, Relaxed);
    }

    fn totals(&self) -> Totals {
        let counts = self.counts.each_ref().map(|count| count.load(Relaxed));
        Totals { counts, rates: self.sample.lock().rates }
    }

    fn sample(&self, seconds: f32) {
        let mut sample = self.sample.lock();
        for event in 0..EVENTS {
            let count = self.counts[event].load(Relaxed);
            sample.rates[event] = (count - sample.counts[event]) as f32 / seconds;
            sample.counts[event] = count;
        }
    }
}

/// Adds to a counter of `key`. It takes the write lock only for a key that has no counters yet.
fn add_to<K: Ord + Clone>(
    all: &RwLock<BTreeMap<K, Box<Counters>>>,
    key: &K,
    event: Event,
    count: u64,
) {
    let is_known = all.read().get(key).map(|counters| counters.add(event, count)).is_some();
    if !is_known {
        all.write().entry(key.clone()).or_default().add(event, count);
    }
}

impl HostTraffic {
    /// Counts for the virtual host alone.
    pub(crate) fn count(&self, event: Event, count: u64) {
        self.all.add(event, count);
    }

    /// Counts for a queue, and for its virtual host.
    pub(crate) fn count_for(&self, queue: Option<&Queue>, event: Event, count: u64) {
        self.all.add(event, count);
        if let Some(queue) = queue {
            add_to(&self.queues, &queue.id, event, count);
        }
    }

    /// Counts one message that a client has sent to an exchange.
    pub(crate) fn count_message(&self, exchange: &Exchange, queues: &[&Arc<Queue>]) {
        self.all.add(Event::Published, 1);
        add_to(&self.exchanges, &exchange.name.local, Event::Published, 1);
        add_to(&self.exchanges, &exchange.name.local, Event::Routed, queues.len() as u64);
        for queue in queues {
            add_to(&self.queues, &queue.id, Event::Published, 1);
        }
    }

    /// Computes the rates over the last `seconds`, and forgets deleted queues and exchanges. The metadata is read after taking each lock,
    /// so it includes every queue and exchange that was counted.
    fn sample(&self, node: &Node, host: &str, seconds: f32) {
        self.all.sample(seconds);

        let mut exchanges = self.exchanges.write();
        let image = node.image();
        exchanges.retain(|name, _| image.topology().exchange(host, name).is_some());
        exchanges.values().for_each(|counters| counters.sample(seconds));
        drop(exchanges);

        let mut queues = self.queues.write();
        let image = node.image();
        let mut before = std::mem::take(&mut *queues);
        for queue in image.topology().queues_in(host) {
            if before.is_empty() {
                break;
            }
            queues.extend(before.remove_entry(&queue.id));
        }
        queues.values().for_each(|counters| counters.sample(seconds));
    }
}

impl Traffic {
    pub(crate) fn of_host(&self, host: &Arc<str>) -> Arc<HostTraffic> {
        self.hosts.lock().entry(host.clone()).or_default().clone()
    }

    /// This node's counts and rates for a subject. `None` if nothing was counted for it.
    pub(crate) fn totals(&self, subject: &Subject) -> Option<Totals> {
        let (Subject::Host(host) | Subject::Queue(host, _) | Subject::Exchange(Name { host, .. })) =
            subject;
        let traffic = self.hosts.lock().get(host)?.clone();
        match subject {
            Subject::Host(_) => Some(traffic.all.totals()),
            Subject::Queue(_, id) => traffic.queues.read().get(id).map(|it| it.totals()),
            Subject::Exchange(name) => {
                traffic.exchanges.read().get(&name.local).map(|it| it.totals())
            }
        }
    }

    /// Renews the rates, if that is due.
    pub(crate) fn sample(&self, node: &Node, now: Duration) {
        let mut sampled_at = self.sampled_at.lock();
        let period = now.saturating_sub(*sampled_at);
        if period < RATE_PERIOD {
            return;
        }
        *sampled_at = now;

        let hosts = {
            let mut hosts = self.hosts.lock();
            let image = node.image();
            hosts.retain(|host, _| image.topology().has_host(host));
            hosts.clone()
        };
        for (host, traffic) in hosts {
            traffic.sample(node, &host, period.as_secs_f32());
        }
    }
}
