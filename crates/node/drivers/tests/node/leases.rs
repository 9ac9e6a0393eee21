//! Records that consumers lease from a queue.

use std::sync::Arc;
use std::time::Duration;

use broker::entries::Entry;
use records::delivery::QueueId;
use records::{BatchBuilder, Codec, Offset};
use walser_drivers::queues::{
    AcknowledgeType, Lease, LeaseUpdate, OrderingKeyHash, PartitionOrder, RecordSelector,
    SettleError, anchored,
};

use crate::{Site, eventually};

struct Everything;

impl RecordSelector for Everything {
    fn matches(&self, _: i32, _: &Entry) -> bool {
        true
    }

    fn ordering_key(&self, _: &Entry) -> Option<OrderingKeyHash> {
        None
    }
}

/// A group whose queue begins at offset 0.
fn group() -> Arc<str> {
    anchored::queue_name(1, 0)
}

impl Site {
    async fn with_jobs(count: usize) -> Site {
        let site = Site::new().await;
        for _ in 0..count {
            site.write(BatchBuilder::new(Codec::None), None)
                .await
                .expect("taken");
        }
        site
    }

    /// Leases all records that are free, once there is one. Returns their offsets.
    async fn lease(&self, token: i64) -> Vec<i64> {
        let leases = &self.broker.drivers().leases;
        let subscription = leases
            .subscribe(&group(), self.jobs().id().topic_id, &[0])
            .expect("room");
        let until = self.broker.env().clock.monotonic() + Duration::from_secs(600);
        let lease = Lease::new(token, until);
        let leased = eventually("a record is free", async || {
            let leased = subscription
                .lease(&[0], PartitionOrder::Strict, &lease, 10, &Everything)
                .await;
            leased
                .expect("readable")
                .filter(|records| !records.is_empty())
        });
        leased
            .await
            .iter()
            .map(|record| record.entry.offset.0)
            .collect()
    }

    async fn settle(
        &self,
        offset: i64,
        token: i64,
        verdict: AcknowledgeType,
    ) -> Result<(), SettleError> {
        let queue = QueueId {
            topic: self.jobs().id().topic_id.0.into_bytes(),
            partition: 0,
        };
        let leases = &self.broker.drivers().leases;
        leases
            .update_lease(
                &group(),
                queue,
                Offset(offset),
                token,
                LeaseUpdate::Settle(verdict),
            )
            .await
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_holder_of_a_lease_settles_its_record() {
    let site = Site::with_jobs(2).await;
    assert_eq!(site.lease(100).await, [0, 1]);

    assert!(site.settle(0, 200, AcknowledgeType::Accept).await.is_err());
    site.settle(1, 100, AcknowledgeType::Release)
        .await
        .expect("held");
    assert_eq!(
        site.lease(200).await,
        [1],
        "the other record is still leased"
    );
    assert!(
        site.settle(1, 100, AcknowledgeType::Accept).await.is_err(),
        "the first lease is over"
    );
    site.broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn settled_leases_stay_settled_through_a_power_cut() {
    let site = Site::with_jobs(3).await;
    assert_eq!(site.lease(100).await, [0, 1, 2]);
    for (offset, verdict) in [
        (0, AcknowledgeType::Release),
        (2, AcknowledgeType::Release),
        (1, AcknowledgeType::Accept),
    ] {
        site.settle(offset, 100, verdict).await.expect("held");
    }

    let site = site.cut_power().await;
    assert_eq!(site.lease(200).await, [0, 2]);
    site.broker.stop().await;
}
