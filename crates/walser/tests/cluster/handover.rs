//! A group moves to another coordinator while the old one has yet to learn of it.

use client::{ClientOptions, Connection};
use env::clock::{sleep, timeout};
use rustix::process::Signal;
use wire::messages::alter_partition_reassignments::{
    AlterPartitionReassignmentsRequest, ReassignablePartition, ReassignableTopic,
};
use wire::messages::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use wire::messages::offset_fetch::OffsetFetchRequest;

use super::{Duration, START_WAIT, Three};

const OFFSETS: &str = "__consumer_offsets";

/// This version of OffsetCommit and OffsetFetch has one group, and the names of topics.
const VERSION: i16 = 5;

/// The node that founded the cluster.
const CONTROLLER: i32 = 1;

#[tokio::test]
async fn the_old_coordinator_does_not_answer_after_the_new_one_has() {
    let three = Three::start(ClientOptions::named("test")).await;
    let group = timeout(START_WAIT, Group::beside_controller(&three))
        .await
        .expect("a group");
    let old = connect(&three, group.coordinator).await;
    let controller = connect(&three, CONTROLLER).await;
    timeout(START_WAIT, group.commit(&old, 5))
        .await
        .expect("the first commit");

    let frozen = three
        .nodes
        .iter()
        .find(|it| it.address == old.address())
        .unwrap();
    frozen.send(Signal::STOP);
    let other = if group.coordinator == 2 { 3 } else { 2 };
    let target = [CONTROLLER, other];
    let nodes = [controller.clone(), connect(&three, other).await];
    let handover = async {
        group.reassign(&controller, &target).await;
        tokio::select! {
            () = group.commit(&nodes[0], 6) => {}
            () = group.commit(&nodes[1], 6) => {}
        }
    };
    let handed_over = timeout(START_WAIT, handover).await;

    // The request waits in the socket, so the node reads it before it has stored the change.
    let thaw = async {
        sleep(Duration::from_millis(50)).await;
        frozen.send(Signal::CONT);
    };
    let (answer, ()) = tokio::join!(group.fetch(&old), thaw);
    assert!(handed_over.is_some(), "no other node takes the commit");
    assert_eq!(answer, None, "the group has committed offset 6 elsewhere");
}

struct Group {
    name: String,
    partition: i32,
    coordinator: i32,
}

impl Group {
    /// Waits for a group that has three in-sync replicas, and that the controller does not
    /// coordinate.
    async fn beside_controller(three: &Three) -> Group {
        loop {
            let topics = three.admin.list_topics().await.unwrap();
            let offsets = topics.iter().find(|topic| &*topic.name == OFFSETS).unwrap();
            for letter in b'a'..=b'z' {
                let partition = &offsets.partitions[usize::from(letter % 50)];
                if let Some(coordinator) = partition.leader.filter(|it| *it != CONTROLLER)
                    && partition.isr.len() == 3
                {
                    let name = char::from(letter).to_string();
                    return Group {
                        name,
                        partition: (letter % 50).into(),
                        coordinator,
                    };
                }
            }
            sleep(Duration::from_millis(50)).await;
        }
    }

    async fn reassign(&self, node: &Connection, replicas: &[i32]) {
        let partitions = vec![ReassignablePartition {
            partition_index: self.partition,
            replicas: Some(replicas.to_vec()),
        }];
        let topics = vec![ReassignableTopic {
            name: OFFSETS.into(),
            partitions,
        }];
        let request = AlterPartitionReassignmentsRequest {
            topics,
            ..Default::default()
        };
        let response = node.send(&request).await.unwrap();
        assert_eq!(
            response.responses[0].partitions[0].error_code, 0,
            "{response:?}"
        );
    }

    /// Repeats a commit until the node acknowledges it.
    async fn commit(&self, node: &Connection, committed_offset: i64) {
        let partitions = vec![OffsetCommitRequestPartition {
            committed_offset,
            ..Default::default()
        }];
        let topic = OffsetCommitRequestTopic {
            name: "t".into(),
            partitions,
            ..Default::default()
        };
        let request = OffsetCommitRequest {
            group_id: self.name.as_str().into(),
            topics: vec![topic],
            ..Default::default()
        };

        loop {
            let response = node
                .send_version(&request, VERSION, START_WAIT)
                .await
                .unwrap();
            if response.topics[0].partitions[0].error_code == 0 {
                return;
            }
            sleep(Duration::from_millis(10)).await;
        }
    }

    /// The committed offset; `None` if the node refuses.
    async fn fetch(&self, node: &Connection) -> Option<i64> {
        let group_id = self.name.as_str().into();
        let request = OffsetFetchRequest {
            group_id,
            topics: None,
            ..Default::default()
        };
        let response = node
            .send_version(&request, VERSION, START_WAIT)
            .await
            .unwrap();
        (response.error_code == 0).then(|| response.topics[0].partitions[0].committed_offset)
    }
}

async fn connect(three: &Three, node: i32) -> Connection {
    let brokers = three.cluster.info().brokers;
    let address = brokers.iter().find(|it| it.id == node).unwrap().address();
    Connection::connect(&env::Env::system(), &address, &ClientOptions::named("test"))
        .await
        .unwrap()
}
