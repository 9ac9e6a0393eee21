//! The way of a mirrored partition from its adoption to its promotion.

use access::{Acl, Action, Resource};

use super::*;
use crate::PartitionAtEpoch;
use crate::mirrors::{
    Adoption, Choice, Mirror, MirrorChange, MirrorOperation, MirrorPhase, MirrorStage, MirrorStep,
};

fn change(cluster: &mut Cluster, change: MirrorChange) -> bool {
    cluster.run(&Operation::Mirror(MirrorOperation::Change(
        "m".to_owned(),
        change,
    ))) == Outcome::Noted(Ok(()))
}

fn state(cluster: &Cluster) -> (PartitionAtEpoch, MirrorPhase) {
    let copy = Image::default().apply(&cluster.image.to_records()).0;
    assert_eq!(
        (copy.topic("t"), copy.mirror("m")),
        (cluster.image.topic("t"), cluster.image.mirror("m")),
        "a snapshot"
    );
    copy.mirrored_partitions("m")
        .map(|(led, it)| (led, it.phase.clone()))
        .next()
        .unwrap()
}

fn step(cluster: &mut Cluster, step: MirrorStep) -> (PartitionAtEpoch, MirrorPhase) {
    cluster.run(&Operation::Mirror(MirrorOperation::Steps(vec![(
        state(cluster).0,
        step,
    )])));
    state(cluster)
}

/// The source is in epoch 700.
fn mirrored() -> Cluster {
    let mut cluster = Cluster::new(3);
    let mirror = Mirror {
        source: Default::default(),
        cluster_id: Default::default(),
        choice: Choice::default(),
        stage: MirrorStage::Copying,
        acls: Default::default(),
    };

    let create = MirrorChange::Create(Box::new(mirror), Vec::new());
    assert!(change(&mut cluster, create));

    let adoption = Adoption {
        topic: spread("t", 1, 3),
        source_id: Default::default(),
        settings: Default::default(),
        partitions: vec![(5, 700)],
    };
    assert!(change(
        &mut cluster,
        MirrorChange::AdoptTopic(Box::new(adoption))
    ));
    cluster
}

#[test]
fn the_epoch_stays_above_those_of_the_source() {
    let mut cluster = mirrored();
    assert!(state(&cluster).0.leader_epoch > 700);
    assert!(
        step(&mut cluster, MirrorStep::ExceedEpoch(20_000))
            .0
            .leader_epoch
            > 20_000
    );
    assert!(
        step(&mut cluster, MirrorStep::ExceedEpoch(i32::MAX - 1))
            .0
            .leader_epoch
            < 30_000,
        "no room would be left"
    );
}

#[test]
fn a_partition_opens_only_after_its_release_and_in_a_new_era() {
    let mut cluster = mirrored();
    assert_eq!(
        step(&mut cluster, MirrorStep::Seal(9, 9, 700)).1,
        MirrorPhase::Copying,
        "nobody has asked for it"
    );
    assert!(change(
        &mut cluster,
        MirrorChange::EnterStage(MirrorStage::Promoting)
    ));

    let (first, _) = step(&mut cluster, MirrorStep::Seal(9, 9, 700));
    assert!(matches!(
        step(&mut cluster, MirrorStep::Open).1,
        MirrorPhase::Sealed(_)
    ));
    step(&mut cluster, MirrorStep::Unseal);
    let (second, _) = step(&mut cluster, MirrorStep::Seal(12, 12, 700));
    assert_eq!(
        (first.leader_epoch, second.leader_epoch),
        (5_700, 5_701),
        "seals use up no epochs"
    );
    assert!(
        !change(&mut cluster, MirrorChange::OpenForWrites(vec![first])),
        "the groups were read at another end"
    );
    assert!(!change(&mut cluster, MirrorChange::Delete) && cluster.topic("t").is_read_only());
    assert!(change(
        &mut cluster,
        MirrorChange::OpenForWrites(vec![second])
    ));
    assert!(
        !change(&mut cluster, MirrorChange::EnterStage(MirrorStage::Paused)),
        "there is no way back"
    );
    assert_eq!(
        LeaderEpoch(step(&mut cluster, MirrorStep::Open).0.leader_epoch).era(),
        1
    );
    assert!(!cluster.topic("t").is_read_only());
}

#[test]
fn records_that_are_lost_after_the_release_count_as_missing() {
    let mut cluster = mirrored();
    change(
        &mut cluster,
        MirrorChange::EnterStage(MirrorStage::Promoting),
    );
    let (sealed, _) = step(&mut cluster, MirrorStep::Seal(12, 12, 700));
    assert!(change(
        &mut cluster,
        MirrorChange::OpenForWrites(vec![sealed])
    ));
    step(&mut cluster, MirrorStep::Unseal);
    let (_, phase) = step(&mut cluster, MirrorStep::Seal(9, 9, 700));
    assert!(
        matches!(phase, MirrorPhase::Sealed(it) if (it.end, it.source_end) == (9, 12)),
        "{phase:?}"
    );
}

#[test]
fn the_acls_of_a_mirror_never_cover_a_topic_of_the_cluster_itself() {
    let mut cluster = mirrored();
    let everything = Acl::allowing("User:a", Action::Read, Resource::topic("*"));
    let readable = |cluster: &Cluster| {
        let acls = cluster.image.policy().acls();
        let is_covered = |topic: &&str| acls.any_covers(Resource::topic(topic));
        Vec::from_iter(["t", "own"].into_iter().filter(is_covered))
    };
    let copy = MirrorChange::SetAcls([everything.clone()].into());
    assert!(change(&mut cluster, copy.clone()));
    assert!(
        cluster.image.policy().acls().contains(&everything),
        "a standby keeps the pattern"
    );

    cluster.create(spread("own", 1, 3)).unwrap();
    assert_eq!(
        readable(&cluster),
        ["t"],
        "the source's users must not get the new topic"
    );

    assert!(change(&mut cluster, copy));
    assert_eq!(
        readable(&cluster),
        ["t"],
        "a late round must not bring the pattern back"
    );

    assert!(change(
        &mut cluster,
        MirrorChange::SetAcls(Default::default())
    ));
    assert!(
        readable(&cluster).is_empty(),
        "a revocation must reach the narrowed ACL"
    );
}
