//! A length limit holds while its queue changes the leader.

use env::clock::sleep;
use fields::{TableBuilder, Value};
use metadata::{Operation, PartitionAtEpoch};

use super::*;
use crate::driver::tests::run;
use crate::session::connection::NewQueue;

#[test]
fn a_new_leader_counts_the_capacity_that_an_earlier_one_has_granted() {
    run(async |bench| {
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
