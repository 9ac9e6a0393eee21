//! Decisions about one mirrored partition: its phases, and the leader epochs that go with them.

use records::{LeaderEpoch, Offset};

use super::changes::DecisionContext;
use super::checks::{find_partition, find_partition_at_epoch, invalid_request};
use crate::controller_error::ControllerError;
use crate::ids::TopicId;
use crate::image::topic::{PartitionImage, TopicImage};
use crate::mirrors::{
    MirrorPhase, MirrorStage, MirrorStep, MirroredPartition, MirroredTopic, Reversal, Seal,
};
use crate::placement_control::PartitionAtEpoch;
use crate::record::MetadataRecord;

/// How far the leader epoch here stays above the source's. That many elections at the source need
/// no new epoch here.
const EPOCHS_AHEAD: i32 = 100;
/// How far a seal raises the leader epoch. That many elections at the source, after its last
/// contact, cannot reach the epochs of this cluster's own batches.
const EPOCHS_AFTER_SEAL: i32 = 5_000;

/// The record that sets the mirror state of a partition, or clears it with `None`.
pub(super) fn mirror_state_record(
    target: PartitionAtEpoch,
    mirror: Option<MirroredPartition>,
) -> MetadataRecord {
    MetadataRecord::MirroredPartition {
        topic: target.topic,
        partition: target.partition,
        mirror: mirror.map(Box::new),
    }
}

/// The record that moves a mirrored partition to `phase`.
pub(super) fn phase_record(
    target: PartitionAtEpoch,
    current: &MirroredPartition,
    phase: MirrorPhase,
) -> MetadataRecord {
    mirror_state_record(target, Some(MirroredPartition { phase, ..*current }))
}

/// A leader epoch for a mirrored partition that is safely above the epoch in its source cluster.
/// The mirror's promotion raises the epoch further, so this fails if that would overflow.
pub(super) fn epoch_above_source(source_epoch: i32) -> Result<i32, ControllerError> {
    let epoch = source_epoch.max(0).saturating_add(EPOCHS_AHEAD);
    match LeaderEpoch(epoch.saturating_add(EPOCHS_AFTER_SEAL)).first_of_next_era() {
        Some(_) => Ok(epoch),
        None => Err(invalid_request(format!(
            "The source's leader epoch {source_epoch} is too high."
        ))),
    }
}

/// The records that keep the partition's leader and give it a new leader epoch of at least `epoch`.
fn raise_leader_epoch(
    view: DecisionContext<'_>,
    topic: &TopicImage,
    partition_index: i32,
    epoch: i32,
) -> Vec<MetadataRecord> {
    let Some(current) = topic.partition(partition_index) else {
        return Vec::new();
    };
    let leader_epoch = LeaderEpoch(epoch.max(current.leader_epoch.0 + 1));
    view.change_partition(
        topic,
        partition_index,
        PartitionImage {
            leader_epoch,
            ..current.clone()
        },
        None,
    )
}

/// The records that mark a new partition as a mirror of a partition in another cluster, and raise
/// its leader epoch above that of the source.
pub(super) fn start_mirroring(
    view: DecisionContext<'_>,
    topic_id: TopicId,
    partition_index: i32,
    source_start_offset: i64,
    source_epoch: i32,
) -> Vec<MetadataRecord> {
    let Ok((topic, _)) = find_partition(view.image, topic_id, partition_index) else {
        return Vec::new();
    };
    let mirror = MirroredPartition {
        phase: MirrorPhase::Copying,
        start: source_start_offset.max(0),
        synced_ms: 0,
        synced_epoch: 0,
        source_end: 0,
    };
    // `mirror_state_record` does not use the leader epoch.
    let state_record = mirror_state_record(
        PartitionAtEpoch {
            topic: topic_id,
            partition: partition_index,
            leader_epoch: 0,
        },
        Some(mirror),
    );
    // The caller has rejected a source epoch that is too high.
    raise_leader_epoch(
        view,
        topic,
        partition_index,
        epoch_above_source(source_epoch).unwrap_or(0),
    )
    .into_iter()
    .chain([state_record])
    .collect()
}

/// The records for one step that the leader of a mirrored partition reports: its next phase, and a
/// new leader epoch where the step needs one. A step that does not fit the current phase changes
/// nothing.
///
/// To *seal* a partition is to stop copying and fix where the copied records end, before a
/// promotion opens it for writes.
pub(super) fn apply_step(
    view: DecisionContext<'_>,
    target: PartitionAtEpoch,
    step: &MirrorStep,
) -> Result<Vec<MetadataRecord>, ControllerError> {
    let (topic, partition) = find_partition_at_epoch(view.image, target)?;
    let mirror = topic
        .mirror
        .as_ref()
        .and_then(|mirrored_topic| view.image.mirror(&mirrored_topic.mirror));
    let Some((mirror, current)) = mirror.zip(partition.mirror.as_deref()) else {
        return Ok(Vec::new());
    };

    let copying = MirroredPartition {
        phase: MirrorPhase::Copying,
        ..*current
    };
    let is_copying = matches!(current.phase, MirrorPhase::Copying | MirrorPhase::Skipping);
    let (next, epoch) = match (step, &current.phase) {
        (MirrorStep::ExceedEpoch(source), _) if is_copying => {
            (current.clone(), Some(epoch_above_source(*source)?))
        }
        (MirrorStep::Start(start), _) if is_copying && *start > current.start => (
            MirroredPartition {
                start: *start,
                ..copying
            },
            Some(0),
        ),
        (MirrorStep::Synced(time), _) if is_copying => (
            MirroredPartition {
                synced_ms: *time,
                synced_epoch: target.leader_epoch,
                ..copying
            },
            None,
        ),
        // A partition that has truncated all its records begins where its source does.
        (MirrorStep::Truncated(0), MirrorPhase::Cutting(1..)) => (
            MirroredPartition {
                synced_ms: 0,
                ..copying
            },
            None,
        ),
        (MirrorStep::Truncated(_), MirrorPhase::Cutting(_))
        | (MirrorStep::Unseal, MirrorPhase::Sealed(_)) => (copying, None),
        (MirrorStep::Stop(reason), _) if is_copying => (
            MirroredPartition {
                phase: MirrorPhase::Stopped(reason.clone()),
                ..copying
            },
            None,
        ),
        (
            MirrorStep::Seal(end, source_end, source_epoch),
            MirrorPhase::Copying | MirrorPhase::Skipping | MirrorPhase::Stopped(_),
        ) if mirror.stage == MirrorStage::Opening
            || (mirror.stage == MirrorStage::Promoting && is_copying) =>
        {
            // A promotion that waits can seal a partition any number of times.
            let safe_epoch = (*source_epoch)
                .min(target.leader_epoch)
                .saturating_add(EPOCHS_AFTER_SEAL);
            let epoch = safe_epoch.max(target.leader_epoch.saturating_add(1));
            // A leader that has lost sealed records no longer asks the source.
            let source_end = if mirror.stage == MirrorStage::Opening {
                current.source_end.max(*source_end)
            } else {
                *source_end
            };
            let phase = MirrorPhase::Sealed(Seal {
                end: *end,
                source_end,
                epoch,
            });
            (
                MirroredPartition {
                    phase,
                    source_end,
                    ..copying
                },
                Some(epoch),
            )
        }
        (MirrorStep::Open, MirrorPhase::Sealed(seal)) if mirror.stage == MirrorStage::Opening => {
            let epoch = partition
                .leader_epoch
                .first_of_next_era()
                .map_or(0, |epoch| epoch.0);
            (
                MirroredPartition {
                    phase: MirrorPhase::Open(*seal),
                    ..copying
                },
                Some(epoch),
            )
        }
        _ => return Ok(Vec::new()),
    };
    let epoch_records = epoch
        .map(|epoch| raise_leader_epoch(view, topic, target.partition, epoch))
        .unwrap_or_default();
    Ok(epoch_records
        .into_iter()
        .chain([mirror_state_record(target, Some(next))])
        .collect())
}

/// The records that reverse a mirror. Another cluster has promoted its copy of a local topic, and
/// the local topic now follows that copy. Each partition first truncates the records past
/// `seal.end`, where the copying ended.
///
/// As after an unclean election, each leader becomes the only replica in sync, so that the
/// followers truncate too.
pub(super) fn reverse_topic(
    view: DecisionContext<'_>,
    name: &str,
    reversal: &Reversal,
) -> Result<Vec<MetadataRecord>, ControllerError> {
    let topic = view
        .image
        .topic_by_id(reversal.topic)
        .ok_or(ControllerError::UnknownTopicId { id: reversal.topic })?;
    view.image
        .check_reversal(topic, reversal)
        .map_err(invalid_request)?;
    let mirror = MirroredTopic {
        mirror: name.to_owned(),
        source_id: reversal.promoted_id,
        settings: Default::default(),
        pending_keys: Default::default(),
    };

    let mut records = vec![MetadataRecord::MirroredTopic {
        topic: topic.id,
        mirror: Some(Box::new(mirror)),
    }];
    for ((partition_index, local), (promoted, epoch)) in
        (0..).zip(&topic.partitions).zip(&reversal.partitions)
    {
        let (MirrorPhase::Open(seal), Some(leader)) = (&promoted.phase, local.leader) else {
            continue;
        };
        let leader_epoch = LeaderEpoch(epoch_above_source(seal.epoch.max(*epoch))?);
        let safety = local
            .election_state
            .after_unclean_election(leader_epoch, Offset(seal.end.max(0)));
        let next = PartitionImage {
            leader_epoch,
            isr: [leader].into(),
            election_state: safety,
            ..local.clone()
        };
        records.extend(view.change_partition(topic, partition_index, next, None));

        let mirror = MirroredPartition {
            phase: MirrorPhase::Cutting(seal.end.max(0)),
            start: 0,
            synced_epoch: leader_epoch.0,
            source_end: 0,
            ..*promoted
        };

        records.push(mirror_state_record(
            PartitionAtEpoch {
                topic: topic.id,
                partition: partition_index,
                leader_epoch: 0,
            },
            Some(mirror),
        ));
    }
    Ok(records)
}
