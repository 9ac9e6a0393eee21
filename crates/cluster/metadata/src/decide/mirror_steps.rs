//! Decisions about one mirrored partition: its phases, and the leader epochs that go with them.

use records::{LeaderEpoch, Offset};

use super::changes::View;
use super::checks::{find, invalid};
use super::elections::in_epoch;
use crate::ids::TopicId;
use crate::image::topic::{PartitionImage, TopicImage};
use crate::mirrors::{MirroredPartition, MirroredTopic, Phase, Reversal, Seal, Stage, Step};
use crate::record::MetadataRecord;
use crate::refusal::Refusal;
use crate::steering::PartitionAtEpoch;

/// How far the leader epoch here stays above the source's. That many elections at the source need no new epoch here.
const EPOCHS_AHEAD: i32 = 100;
/// How far a seal raises the leader epoch. That many elections at the source, after its last contact, cannot reach the epochs of
/// this cluster's own batches.
const EPOCHS_AFTER_SEAL: i32 = 5_000;

/// The record that sets the mirror state of a partition, or clears it with `None`.
pub(super) fn changed(led: PartitionAtEpoch, mirror: Option<MirroredPartition>) -> MetadataRecord {
    MetadataRecord::MirroredPartition {
        topic: led.topic,
        partition: led.partition,
        mirror: mirror.map(Box::new),
    }
}

pub(super) fn in_phase(
    led: PartitionAtEpoch,
    known: &MirroredPartition,
    phase: Phase,
) -> MetadataRecord {
    changed(led, Some(MirroredPartition { phase, ..*known }))
}

/// A leader epoch that is safely above the source's epoch `source`. Refuses if that leaves no room for a later promotion.
pub(super) fn above(source: i32) -> Result<i32, Refusal> {
    let epoch = source.max(0).saturating_add(EPOCHS_AHEAD);
    match LeaderEpoch(epoch.saturating_add(EPOCHS_AFTER_SEAL)).of_next_era() {
        Some(_) => Ok(epoch),
        None => Err(invalid(format!("The source's leader epoch {source} is too high."))),
    }
}

/// The records that keep the partition's leader and give it a new leader epoch of at least `epoch`.
fn raise(view: View<'_>, topic: &TopicImage, number: i32, epoch: i32) -> Vec<MetadataRecord> {
    let Some(known) = topic.partition(number) else { return Vec::new() };
    let leader_epoch = LeaderEpoch(epoch.max(known.leader_epoch.0 + 1));
    view.change(topic, number, PartitionImage { leader_epoch, ..known.clone() }, None)
}

/// The records that mark a new partition as mirrored. `start` and `epoch` are the log start offset and leader epoch of its
/// source.
pub(super) fn begin(
    view: View<'_>,
    id: TopicId,
    number: i32,
    start: i64,
    epoch: i32,
) -> Vec<MetadataRecord> {
    let Ok((topic, _)) = find(view.image, id, number) else { return Vec::new() };
    let mirror = MirroredPartition {
        phase: Phase::Copying,
        start: start.max(0),
        synced_ms: 0,
        synced_epoch: 0,
        source_end: 0,
    };
    let marked =
        changed(PartitionAtEpoch { topic: id, partition: number, leader_epoch: 0 }, Some(mirror));
    raise(view, topic, number, above(epoch).unwrap_or(0)).into_iter().chain([marked]).collect()
}

/// The records for one step that the leader of a mirrored partition reports: its next phase, and a new leader epoch where the
/// step needs one. A step that does not fit the current phase changes nothing.
pub(super) fn take(
    view: View<'_>,
    led: PartitionAtEpoch,
    step: &Step,
) -> Result<Vec<MetadataRecord>, Refusal> {
    let (topic, partition) = in_epoch(view, led)?;
    let mirror = topic.mirror.as_ref().and_then(|it| view.image.mirror(&it.mirror));
    let Some((mirror, current)) = mirror.zip(partition.mirror.as_deref()) else {
        return Ok(Vec::new());
    };

    let copying = MirroredPartition { phase: Phase::Copying, ..*current };
    let is_copying = matches!(current.phase, Phase::Copying | Phase::Skipping);
    let (next, epoch) = match (step, &current.phase) {
        (Step::Pass(source), _) if is_copying => (current.clone(), Some(above(*source)?)),
        (Step::Start(start), _) if is_copying && *start > current.start => {
            (MirroredPartition { start: *start, ..copying }, Some(0))
        }
        (Step::Synced(time), _) if is_copying => (
            MirroredPartition { synced_ms: *time, synced_epoch: led.leader_epoch, ..copying },
            None,
        ),
        // A partition that has quarantined all its records begins where its source does.
        (Step::Cut(0), Phase::Cutting(1..)) => {
            (MirroredPartition { synced_ms: 0, ..copying }, None)
        }
        (Step::Cut(_), Phase::Cutting(_)) | (Step::Unseal, Phase::Sealed(_)) => (copying, None),
        (Step::Stop(reason), _) if is_copying => {
            (MirroredPartition { phase: Phase::Stopped(reason.clone()), ..copying }, None)
        }
        (
            Step::Seal(end, source_end, source_epoch),
            Phase::Copying | Phase::Skipping | Phase::Stopped(_),
        ) if mirror.stage == Stage::Opening || (mirror.stage == Stage::Promoting && is_copying) => {
            // A promotion that waits can seal a partition any number of times.
            let clear = (*source_epoch).min(led.leader_epoch).saturating_add(EPOCHS_AFTER_SEAL);
            let epoch = clear.max(led.leader_epoch.saturating_add(1));
            // A leader that has lost sealed records no longer asks the source.
            let source_end = if mirror.stage == Stage::Opening {
                current.source_end.max(*source_end)
            } else {
                *source_end
            };
            let phase = Phase::Sealed(Seal { end: *end, source_end, epoch });
            (MirroredPartition { phase, source_end, ..copying }, Some(epoch))
        }
        (Step::Open, Phase::Sealed(seal)) if mirror.stage == Stage::Opening => {
            let epoch = partition.leader_epoch.of_next_era().map_or(0, |it| it.0);
            (MirroredPartition { phase: Phase::Open(*seal), ..copying }, Some(epoch))
        }
        _ => return Ok(Vec::new()),
    };
    let raised = epoch.map(|it| raise(view, topic, led.partition, it)).unwrap_or_default();
    Ok(raised.into_iter().chain([changed(led, Some(next))]).collect())
}

/// Makes a topic follow the cluster that has promoted its copy. As after an unclean election, each leader is the only replica in
/// sync, so the followers quarantine the records that it truncates.
pub(super) fn reverse(
    view: View<'_>,
    name: &str,
    reversal: &Reversal,
) -> Result<Vec<MetadataRecord>, Refusal> {
    let topic = view
        .image
        .topic_by_id(reversal.topic)
        .ok_or(Refusal::UnknownTopicId { id: reversal.topic })?;
    view.image.check_reversal(topic, reversal).map_err(invalid)?;
    let mirror = MirroredTopic {
        mirror: name.to_owned(),
        source_id: reversal.promoted_id,
        settings: Default::default(),
        waiting: Default::default(),
    };

    let mut records =
        vec![MetadataRecord::MirroredTopic { topic: topic.id, mirror: Some(Box::new(mirror)) }];
    for ((number, local), (promoted, epoch)) in
        (0..).zip(&topic.partitions).zip(&reversal.partitions)
    {
        let (Phase::Open(seal), Some(leader)) = (&promoted.phase, local.leader) else { continue };
        let leader_epoch = LeaderEpoch(above(seal.epoch.max(*epoch))?);
        let safety = local.safety.forced(leader_epoch, Offset(seal.end.max(0)));
        let next = PartitionImage { leader_epoch, isr: [leader].into(), safety, ..local.clone() };
        records.extend(view.change(topic, number, next, None));

        let mirror = MirroredPartition {
            phase: Phase::Cutting(seal.end.max(0)),
            start: 0,
            synced_epoch: leader_epoch.0,
            source_end: 0,
            ..*promoted
        };

        records.push(changed(
            PartitionAtEpoch { topic: topic.id, partition: number, leader_epoch: 0 },
            Some(mirror),
        ));
    }
    Ok(records)
}
