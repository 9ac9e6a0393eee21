//! The pointers into the bucket, and what a restore takes from a backup.

use records::Offset;

use super::*;
use crate::{PartitionAtEpoch, RemoteLogRange, TierGeneration, TierOperation};

fn set(cluster: &mut Cluster, settings: &[(&str, &str)]) -> Result<(), ControllerError> {
    let edits = settings
        .iter()
        .map(|(key, value)| ((*key).to_owned(), ConfigEdit::Set((*value).to_owned())));
    cluster
        .alter(
            ConfigResource::Topic("t".to_owned()),
            ConfigChange::Incremental(edits.collect()),
        )
        .map(drop)
}

fn tiered() -> (Cluster, PartitionAtEpoch) {
    let mut cluster = Cluster::new(3);
    let topic = cluster.create(spread("t", 1, 3)).unwrap().id;
    set(&mut cluster, &[("remote.storage.enable", "true")]).unwrap();
    cluster.run(&Operation::Tier(TierOperation::ClaimPrefix(
        Uuid::from_u128(7),
    )));
    (
        cluster,
        PartitionAtEpoch {
            topic,
            partition: 0,
            leader_epoch: 0,
        },
    )
}

fn commit(cluster: &mut Cluster, of: PartitionAtEpoch, previous: Option<u64>, end: i64) -> bool {
    let remote = Box::new(RemoteLogRange {
        end,
        ..RemoteLogRange::empty(previous.unwrap_or(0) + 1, Offset::ZERO)
    });
    cluster.run(&Operation::Tier(TierOperation::Commit {
        partition: of,
        generation: 0,
        previous_revision: previous,
        remote,
    })) == Outcome::Noted(Ok(()))
}

fn offsets(cluster: &Cluster) -> Option<(i64, i64)> {
    let copy = Image::default().apply(&cluster.image.to_records()).0;
    assert_eq!(
        (copy.topic("t"), copy.discarded_generations()),
        (
            cluster.image.topic("t"),
            cluster.image.discarded_generations()
        ),
        "a snapshot"
    );
    cluster
        .image
        .topic("t")?
        .partition(0)?
        .remote
        .as_ref()
        .map(|it| (it.start, it.end))
}

#[test]
fn only_the_leader_commits_and_no_offset_goes_back() {
    let (mut cluster, led) = tiered();
    assert!(commit(&mut cluster, led, None, 10));
    assert!(
        !commit(&mut cluster, led, None, 20),
        "it has not seen the first"
    );
    assert!(!commit(&mut cluster, led, Some(1), 5), "its end goes back");

    cluster.run(&Operation::Tier(TierOperation::Trim(led, 4)));
    assert!(commit(&mut cluster, led, Some(1), 20));
    assert_eq!(
        offsets(&cluster),
        Some((4, 20)),
        "a trim during the upload stays"
    );

    cluster.run(&Operation::Tier(TierOperation::Trim(led, 25)));
    assert!(
        !commit(&mut cluster, led, Some(2), 30),
        "its manifest is deleted"
    );
    let node = cluster.topic("t").partition(0).unwrap().leader.unwrap();
    cluster.run(&Operation::FenceBroker {
        node,
        epoch: cluster.image.broker(node).unwrap().epoch,
    });
    assert!(!commit(&mut cluster, led, Some(3), 30), "it is deposed");
    assert_eq!(offsets(&cluster), Some((25, 25)));
}

#[test]
fn objects_are_discarded_only_on_request() {
    let (mut cluster, led) = tiered();
    commit(&mut cluster, led, None, 10);
    assert!(set(&mut cluster, &[("remote.storage.enable", "false")]).is_err());
    assert!(set(&mut cluster, &[("cleanup.policy", "delete, compact")]).is_err());
    assert!(
        cluster
            .alter(
                ConfigResource::Topic("t".to_owned()),
                ConfigChange::Replace(BTreeMap::new())
            )
            .is_err()
    );

    set(
        &mut cluster,
        &[
            ("remote.storage.enable", "false"),
            ("remote.log.delete.on.disable", "true"),
        ],
    )
    .unwrap();
    set(&mut cluster, &[("remote.storage.enable", "true")]).unwrap();
    assert!(
        !commit(&mut cluster, led, None, 10),
        "its objects are in the first generation"
    );
    assert_eq!(offsets(&cluster), None);

    cluster.run(&Operation::DeleteTopics {
        ids: vec![led.topic],
    });
    cluster.run(&Operation::Tier(TierOperation::ForgetGeneration(
        TierGeneration {
            topic: led.topic,
            number: 0,
        },
    )));
    assert_eq!(
        (
            offsets(&cluster),
            Vec::from_iter(
                cluster
                    .image
                    .discarded_generations()
                    .iter()
                    .map(|it| it.number)
            )
        ),
        (None, vec![1])
    );
}

#[test]
fn a_restored_cluster_knows_nothing_of_the_first_bucket() {
    let (mut first, led) = tiered();
    let mut second = Cluster::new(1);
    commit(&mut first, led, None, 10);

    let restore = crate::decide::restore_operations(NodeId(1), &first.image.to_records())
        .unwrap()
        .remove(0);
    assert_eq!(second.run(&restore), Outcome::Noted(Ok(())));
    assert_eq!(
        (
            offsets(&second),
            second.image.bucket_prefix(),
            second.topic("t").id
        ),
        (None, None, led.topic)
    );
    assert!(
        second
            .topic("t")
            .partition(0)
            .unwrap()
            .election_state
            .last_loss_epoch()
            .0
            > 0
    );
    assert!(second.image.next_producer_id() > first.image.next_producer_id());
    assert_ne!(
        second.run(&restore),
        Outcome::Noted(Ok(())),
        "it is restored now"
    );
}

#[test]
fn a_restore_takes_more_metadata_than_one_entry_holds() {
    let (first, _) = tiered();
    let mut second = Cluster::new(1);
    let group = |number: usize| ConfigResource::Group(number.to_string());
    let mut saved = first.image.to_records();
    saved.extend((0..1_100).map(|number| crate::MetadataRecord::SetConfig {
        resource: group(number),
        key: "key".to_owned(),
        value: "x".repeat(32_000),
    }));

    for part in crate::decide::restore_operations(NodeId(1), &saved).unwrap() {
        let Operation::Restore(records) = &part else {
            panic!("another operation")
        };
        assert!(crate::files::entry::records_len(records) < crate::limits::ENTRY_BYTES_MAX);
        assert_eq!(second.run(&part), Outcome::Noted(Ok(())));
    }
    assert!((0..1_100).all(|number| second.image.config(&group(number)).is_some()));
}
