//! Queues with key filters, and which records they look at.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use broker::entries::Entry;
use broker::key_filters::KeyFilters;
use env::clock::timeout;
use records::Offset;
use records::delivery::QueueId;
use walser_drivers::queues::{
    AcknowledgeType, Lease, LeaseSubscription, LeaseUpdate, OrderingKeyHash, PartitionOrder,
    RecordSelector, anchored,
};

use super::INDEXED;
use crate::{Site, eventually};

const TOKEN: i64 = 1;

/// The consumer of a queue that begins at offset 0.
struct Worker {
    name: Arc<str>,
    subscription: Arc<LeaseSubscription>,
    filters: KeyFilters,
    /// The records that its queue has compared with the filter.
    compared: AtomicUsize,
}

impl RecordSelector for Worker {
    fn matches(&self, _: i32, entry: &Entry) -> bool {
        self.compared.fetch_add(1, Ordering::Relaxed);
        self.filters.matches(entry.record().key)
    }

    fn ordering_key(&self, _: &Entry) -> Option<OrderingKeyHash> {
        None
    }
}

fn queue_id(site: &Site) -> QueueId {
    QueueId {
        topic: site.jobs().id().topic_id.0.into_bytes(),
        partition: 0,
    }
}

impl Worker {
    fn new(site: &Site, id: u64, filter: &str) -> Worker {
        let name = anchored::queue_name(id, 0);
        let leases = &site.broker.drivers().leases;
        let subscription = leases.subscribe(&name, site.jobs().id().topic_id, &[0]);
        let subscription = subscription.expect("room");
        let filters = KeyFilters::new([filter]).expect("one filter");
        subscription.set_key_filters(Some(filters.clone()));
        Worker {
            name,
            subscription,
            filters,
            compared: 0.into(),
        }
    }

    /// One request. `None` while the queue is loading.
    async fn try_lease(&self, site: &Site) -> Option<Vec<i64>> {
        let until = site.broker.env().clock.monotonic() + Duration::from_secs(600);
        let lease = Lease::new(TOKEN, until);
        let order = PartitionOrder::Strict;
        let leased = self.subscription.lease(&[0], order, &lease, 100, self);
        let leased = leased.await.expect("readable")?;
        Some(leased.iter().map(|record| record.entry.offset.0).collect())
    }

    /// Leases at least `count` records, and asks only when the queue says that it has some.
    async fn take(&self, site: &Site, count: usize) -> Vec<i64> {
        let mut offsets = Vec::new();
        while offsets.len() < count {
            let leasable = self.subscription.wait_until_leasable(0);
            let leasable = timeout(Duration::from_secs(60), leasable).await;
            leasable.expect("a wakeup").expect("the leader");
            offsets.extend(self.try_lease(site).await.unwrap_or_default());
        }
        offsets
    }

    async fn open(&self, site: &Site) {
        let leased = eventually("the queue is open", async || self.try_lease(site).await);
        assert!(leased.await.is_empty());
    }

    async fn accept(&self, site: &Site, offset: i64) {
        let queue = queue_id(site);
        let accept = LeaseUpdate::Settle(AcknowledgeType::Accept);
        let leases = &site.broker.drivers().leases;
        let stored = leases.update_lease(&self.name, queue, Offset(offset), TOKEN, accept);
        stored.await.expect("held");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_queue_looks_at_no_record_of_others() {
    let site = Site::with_settings(&[INDEXED], &[]).await;
    let busy = Worker::new(&site, 1, "jobs/1");
    let idle = Worker::new(&site, 2, "jobs/2/#");
    busy.open(&site).await;
    idle.open(&site).await;

    for _ in 0..3 {
        site.write_keys(&["meters/1"; 500], 10).await;
        let job = site.write_keys(&["jobs/1"], 10).await;
        assert_eq!(busy.take(&site, 1).await, [job]);
        assert_eq!(idle.try_lease(&site).await, Some(Vec::new()));
    }
    assert_eq!(busy.compared.load(Ordering::Relaxed), 3);
    assert_eq!(idle.compared.load(Ordering::Relaxed), 0);

    let queues = &site.broker.drivers().queues;
    let described = queues.describe_open_queue(&idle.name, queue_id(&site), Offset::ZERO, 1);
    let end = site.jobs().high_watermark();
    assert_eq!(described.expect("open").start(), end, "it has no backlog");
    site.broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_queue_whose_list_has_overflowed_misses_nothing() {
    let site = Site::with_settings(&[INDEXED], &[]).await;
    let slow = Worker::new(&site, 1, "jobs/1");
    let witness = Worker::new(&site, 2, "end");
    slow.open(&site).await;
    witness.open(&site).await;

    let first = site.write_keys(&["jobs/1", "other"].repeat(700), 10).await;
    site.write_keys(&["end"], 10).await;
    witness.take(&site, 1).await;

    let expected = Vec::from_iter((first..).step_by(2).take(700));
    assert_eq!(slow.take(&site, 700).await, expected);
    site.broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_queue_catches_up_with_only_its_matches_after_a_power_cut() {
    let site = Site::with_settings(&[INDEXED], &[]).await;
    let worker = Worker::new(&site, 1, "jobs/+");
    worker.open(&site).await;
    let done = site.write_keys(&["jobs/1"], 10).await;
    assert_eq!(worker.take(&site, 1).await, [done]);
    worker.accept(&site, done).await;
    drop(worker);

    let mut waiting = Vec::new();
    for _ in 0..3 {
        waiting.push(site.write_keys(&["jobs/1"], 10).await);
        site.write_keys(&["meters/1"; 500], 10).await;
    }

    let site = site.cut_power().await;
    let worker = Worker::new(&site, 1, "jobs/+");
    assert_eq!(worker.take(&site, 3).await, waiting);
    assert_eq!(worker.compared.load(Ordering::Relaxed), 3);

    let next = site.write_keys(&["jobs/2"], 10).await;
    assert_eq!(worker.take(&site, 1).await, [next]);
    site.broker.stop().await;
}
