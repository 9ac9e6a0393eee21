//! Moves of one partition, step by step. [`super::schedules`] mixes them with faults.

use super::*;
use crate::NewReplicas;

impl Cluster {
    fn with_replicas(replicas: &[i32]) -> Cluster {
        let mut cluster = Cluster::new(5);
        cluster.create(manual("t", &[(0, replicas)])).unwrap();
        cluster
    }

    fn reassign(&mut self, replicas: Option<&[i32]>) -> Result<(), ControllerError> {
        let replicas = replicas.map(|all| all.iter().copied().map(NodeId).collect());
        let partitions = vec![NewReplicas {
            topic: "t".to_owned(),
            partition: 0,
            replicas,
        }];
        match self.run(&Operation::Reassign {
            partitions,
            may_change_factor: false,
        }) {
            Outcome::Reassigned(mut results) => results.remove(0),
            other => panic!("{other:?}"),
        }
    }

    /// Makes these replicas the ISR, and lets the controller act. Returns the leader and the
    /// replicas.
    fn tend_with(&mut self, isr: &[i32]) -> (i32, Vec<i32>) {
        let mut next = self.topic("t").partition(0).unwrap().clone();
        next.isr = isr.iter().copied().map(NodeId).collect();
        self.image = self
            .image
            .apply(&[MetadataRecord::partition_change(
                self.topic("t").id,
                0,
                next,
            )])
            .0;
        self.run(&Operation::Reconcile);
        let now = self.topic("t").partition(0).unwrap();
        (
            now.leader.unwrap().0,
            now.replicas.iter().map(|node| node.0).collect(),
        )
    }
}

#[test]
fn old_replicas_stay_until_the_new_ones_are_in_sync() {
    let mut cluster = Cluster::with_replicas(&[1, 2, 3]);
    cluster.reassign(Some(&[5, 4, 3])).unwrap();
    let restored = Image::default().apply(&cluster.image.to_records()).0;
    assert_eq!(
        restored.topic("t"),
        cluster.image.topic("t"),
        "a snapshot has the move"
    );
    assert_eq!(cluster.topic("t").replication_factor(0), 3);
    assert_eq!(cluster.tend_with(&[1, 2, 3, 4]), (1, vec![1, 2, 3, 5, 4]));
    assert_eq!(cluster.tend_with(&[1, 2, 4, 5]), (5, vec![5, 4, 3]));
    assert_eq!(cluster.reassign(None), Err(ControllerError::NotMoving));
}

/// A move from 2 to 4, while only 4 is in sync and 2 is eligible.
fn moving_from_an_eligible_replica() -> Cluster {
    let mut cluster = Cluster::with_replicas(&[2, 1, 3]);
    cluster.reassign(Some(&[4, 1, 3])).unwrap();

    let id = cluster.topic("t").id;
    let before = cluster.topic("t").partition(0).unwrap().clone();
    let mut next = before.clone();
    next.leader = Some(NodeId(4));
    next.isr = [NodeId(4)].into();
    next.election_state.eligible = [NodeId(2)].into();
    let mut records = Vec::from_iter(next.election_state.change_records(
        &before.election_state,
        id,
        0,
    ));
    records.insert(0, MetadataRecord::partition_change(id, 0, next));
    cluster.image = cluster.image.apply(&records).0;
    cluster
}

#[test]
fn a_move_does_not_wait_for_an_eligible_replica_that_was_removed() {
    let mut cluster = moving_from_an_eligible_replica();
    cluster.run(&Operation::UnregisterBroker { node: NodeId(2) });
    assert_eq!(cluster.tend_with(&[4]), (4, vec![4, 1, 3]));
}

#[test]
fn a_move_keeps_an_eligible_replica_until_a_second_one_is_in_sync() {
    let mut cluster = moving_from_an_eligible_replica();
    assert_eq!(cluster.tend_with(&[4]), (4, vec![2, 1, 3, 4]));
    assert_eq!(cluster.tend_with(&[4, 1]), (4, vec![4, 1, 3]));
}

#[test]
fn a_cancel_returns_to_the_first_replicas_if_they_have_the_records() {
    let mut cluster = Cluster::with_replicas(&[2, 1]);
    cluster.reassign(Some(&[1, 3])).unwrap();
    cluster.reassign(Some(&[4, 5])).unwrap();
    cluster.tend_with(&[2, 4]);
    assert!(matches!(
        cluster.reassign(None),
        Err(ControllerError::InvalidReplicaAssignment { .. })
    ));
    cluster.tend_with(&[2, 1, 4]);
    cluster.reassign(None).unwrap();
    assert_eq!(cluster.tend_with(&[2, 1]), (2, vec![2, 1]));
}

#[test]
fn wrong_targets_change_nothing() {
    let mut cluster = Cluster::with_replicas(&[1, 2]);
    let before = cluster.topic("t").clone();
    for target in [&[][..], &[3, 3], &[3, 9], &[3, 4, 5]] {
        assert!(cluster.reassign(Some(target)).is_err(), "{target:?}");
    }
    assert_eq!(*cluster.topic("t"), before);
}

#[test]
fn a_move_to_one_replica_ends_when_the_leader_confirms_its_sync() {
    let mut cluster = Cluster::with_replicas(&[1, 2, 3]);
    let partitions = vec![NewReplicas {
        topic: "t".to_owned(),
        partition: 0,
        replicas: Some(vec![NodeId(3)]),
    }];
    cluster.run(&Operation::Reassign {
        partitions,
        may_change_factor: true,
    });

    let topic = cluster.topic("t").id;
    let leader_epoch = cluster.topic("t").partition(0).unwrap().leader_epoch.0;
    let confirmation = |leader_epoch| {
        Operation::ConfirmSync(vec![crate::PartitionAtEpoch {
            topic,
            partition: 0,
            leader_epoch,
        }])
    };
    cluster.run(&confirmation(leader_epoch - 1));
    assert_eq!(cluster.tend_with(&[1, 2, 3]), (1, vec![1, 2, 3]));
    cluster.run(&confirmation(leader_epoch));
    assert_eq!(cluster.tend_with(&[3]), (3, vec![3]));
}
