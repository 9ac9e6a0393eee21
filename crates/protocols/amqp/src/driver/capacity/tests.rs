//! A length limit holds while its queue changes the leader, and waits for full disks.

use broker::{GrowTopic, SubmitMode};
use env::clock::{sleep, timeout};
use fields::{TableBuilder, Value};
use gateway::limits::BLOCKED_AFTER;
use metadata::{Operation, PartitionAtEpoch};

use super::*;
use crate::driver::tests::{Bench, run, run_with_log_dirs};
use crate::session::connection::NewQueue;

/// Declares a queue that rejects the fourth message.
async fn declare_limited_queue(bench: &Bench) -> Arc<Queue> {
    let mut arguments = TableBuilder::default();
    arguments.put("x-max-length", Value::long(3));
    arguments.put("x-overflow", Value::text("reject-publish"));
    let limited = NewQueue {
        name: "limited",
        is_durable: true,
        arguments: arguments.table(),
        ..NewQueue::default()
    };
    let (queue, _) = bench.connection.declare_queue(limited).await.unwrap();
    queue
}

#[test]
fn a_new_leader_counts_the_capacity_that_an_earlier_one_has_granted() {
    run(async |bench| {
        let queue = declare_limited_queue(&bench).await;
        let manager = bench.connection.queue_manager();
        let reserve = async |count| manager.reserve_capacity(&queue, vec![1; count]).await;
        let earlier = reserve(2).await.unwrap();

        let leader_epoch = || {
            Some(
                manager
                    .leader_partition(queue.topic, 0)
                    .ok()?
                    .leader_epoch(),
            )
        };
        let first_epoch = leader_epoch().unwrap();
        let partition = PartitionAtEpoch {
            topic: queue.topic,
            partition: 0,
            leader_epoch: first_epoch.0,
        };
        let bump = Operation::BumpLeaderEpoch(partition);
        manager.node().submit(bump).await.unwrap();
        while leader_epoch() <= Some(first_epoch) {
            sleep(Duration::from_millis(5)).await;
        }

        let later = reserve(2).await.unwrap();
        assert_eq!(later.message_fits, [true, false]);
        drop(earlier);
        assert_eq!(reserve(3).await.unwrap().message_fits, [true, true, false]);
    });
}

#[test]
fn a_reservation_waits_for_the_full_disk_of_any_partition() {
    const PARTITION_COUNT: i32 = 8;

    run_with_log_dirs("/disks/a,/disks/b", async |bench| {
        let queue = declare_limited_queue(&bench).await;
        let manager = bench.connection.queue_manager();
        let image = manager.node().image();
        let growth = GrowTopic {
            name: image.topic_by_id(queue.topic).unwrap().name.to_string(),
            total: PARTITION_COUNT,
            assignments: None,
        };
        let replicas = &manager.internal_client.replicas;
        let mut grown = replicas
            .create_partitions(vec![growth], &SubmitMode::Apply)
            .await;
        grown.remove(0).unwrap();
        // This waits until all partitions are served.
        drop(manager.reserve_capacity(&queue, vec![1]).await.unwrap());

        let dir_of = |index: i32| {
            let partition = manager.leader_partition(queue.topic, index).unwrap();
            partition.storage().dir.clone()
        };
        let first_dir = dir_of(0);
        let other_dir = (1..PARTITION_COUNT)
            .map(dir_of)
            .find(|dir| dir.path() != first_dir.path())
            .unwrap();
        other_dir.set_reserve(Some(1 << 60));
        assert!(other_dir.is_full() && !first_dir.is_full());

        // The lock stands in for a count that does not end.
        let granted = &manager.capacity_reservations.granted;
        let reservations = granted.lock().entry(queue.topic).or_default().clone();
        let counting = reservations.count_lock.lock().await;

        let flow = bench.connection.agent().new_write_flow();
        let mut reserving = manager.reserve_capacity_in_flow(&flow, &queue, vec![1]);
        assert!(timeout(2 * BLOCKED_AFTER, &mut reserving).await.is_none());
        assert!(flow.is_blocked());

        other_dir.set_reserve(None);
        drop(counting);
        assert_eq!(reserving.await.unwrap().message_fits, [true]);
    });
}
