//! The controller's part of a promotion.
//!
//! The leaders seal their partitions one by one. So before any takes a write, one more look checks
//! that the source has not moved, and copies the offsets, ACLs and schemas that go with these ends.

use std::collections::HashMap;

use broker::Image;
use client::{Admin, Isolation, OffsetSpec, TopicPartition};
use metadata::PartitionAtEpoch;
use metadata::mirrors::{Mirror, MirrorChange, MirrorPhase, MirrorStage, MirrorStep, Seal};
use records::Offset;

use super::sync_context::{
    ErrorAsText, SyncContext, SyncKind, list_offsets_once, run_concurrently,
};
use super::{acls, groups, schemas, settings};
use crate::copy_back::COPY_BACK_GROUP;
use crate::mirrors::MirrorService;

type SealedPartition = (TopicPartition, PartitionAtEpoch, Seal);

/// The partitions of the mirror `name` that have stopped copying for a promotion, which makes them
/// writable. Each has its seal, which records the local and the source's end offset at that moment.
fn sealed_partitions(image: &Image, name: &str) -> Vec<SealedPartition> {
    let partitions = image.topics_of_mirror(name).flat_map(|topic| {
        topic
            .mirrored_partitions()
            .filter_map(|(id, state)| match state.phase {
                MirrorPhase::Sealed(seal) | MirrorPhase::Open(seal) => Some((
                    TopicPartition::new(topic.name.clone(), id.partition),
                    id,
                    seal,
                )),
                _ => None,
            })
    });
    partitions.collect()
}

pub(super) fn are_all_sealed(sync: &SyncContext<'_>) -> bool {
    sync.image()
        .mirrored_partitions(sync.mirror_name)
        .all(|(_, state)| matches!(state.phase, MirrorPhase::Sealed(_)))
}

/// The last sync of a mirror's promotion, once all partitions have stopped copying (are sealed).
/// Copies the group offsets, configs, ACLs and schemas. Then lets the partitions open for writes,
/// unless the source has new records.
///
/// Returns the problems that prevent this.
#[env::boxed]
pub(super) async fn final_sync_and_release(
    sync: &SyncContext<'_>,
    cache: &mut groups::GroupCache,
) -> Vec<String> {
    let sealed = sealed_partitions(&sync.image(), sync.mirror_name);
    let groups_outcome = groups::sync_group_offsets(sync, cache, SyncKind::Final).await;
    if !groups_outcome.is_complete {
        return groups_outcome.problems;
    }

    let releasing = async {
        settings::sync_topic_configs(sync)
            .await
            .into_iter()
            .try_for_each(Err)?;
        acls::sync_acls(sync, SyncKind::Final).await?;
        schemas::sync_schemas(sync).await?;
        // Check the source's ends last, so that no copied group offset points past the copied
        // records.
        if unseal_outdated(sync, &sealed).await? {
            return Ok(());
        }
        let tail_checks =
            run_concurrently(Vec::from_iter(sealed.iter().map(|(partition, _, seal)| {
                ensure_no_unreplicated_records(sync, partition, *seal)
            })));
        tail_checks
            .await
            .into_iter()
            .collect::<Result<(), String>>()?;
        sync.submit_change(MirrorChange::OpenForWrites(Vec::from_iter(
            sealed.iter().map(|(_, id, _)| *id),
        )))
        .await
    };
    releasing.await.err().into_iter().collect()
}

/// Unseals the partitions that have new records at the source, so that a waiting promotion keeps
/// copying.
pub(super) async fn resume_outdated_partitions(sync: &SyncContext<'_>) -> Result<(), String> {
    unseal_outdated(sync, &sealed_partitions(&sync.image(), sync.mirror_name))
        .await
        .map(drop)
}

/// During a promotion, partitions stop copying (are sealed) once they have all records. This lets
/// those copy again whose end offset at the source has changed since, or is unknown. Returns
/// whether there were any.
async fn unseal_outdated(
    sync: &SyncContext<'_>,
    sealed: &[SealedPartition],
) -> Result<bool, String> {
    let ends = source_ends(sync, sealed).await;
    let is_outdated = |(partition, _, seal): &&SealedPartition| {
        ends.get(partition)
            .is_none_or(|end| end.0 != seal.source_end)
    };
    let steps = Vec::from_iter(
        sealed
            .iter()
            .filter(is_outdated)
            .map(|(_, id, _)| (*id, MirrorStep::Unseal)),
    );
    if steps.is_empty() {
        return Ok(false);
    }
    sync.mirrors
        .submit_steps(steps)
        .await
        .map(|()| true)
        .map_err(|error| error.message)
}

/// Asks the source cluster for the high watermark of each partition that has stopped copying for a
/// promotion. Leaves out those that do not respond.
async fn source_ends(
    sync: &SyncContext<'_>,
    sealed: &[SealedPartition],
) -> HashMap<TopicPartition, Offset> {
    let partitions = Vec::from_iter(sealed.iter().map(|(partition, ..)| partition.clone()));
    list_offsets_once(
        &sync.source.cluster,
        partitions.into_iter(),
        OffsetSpec::Latest,
        Isolation::ReadUncommitted,
    )
    .await
}

/// Fails if the source's leader has unreplicated records beyond the `seal`, the offset at which a
/// promotion has stopped copying.
///
/// Kafka confirms a record with `acks=1` before any consumer can read it. The end of the current
/// leader epoch includes such records.
async fn ensure_no_unreplicated_records(
    sync: &SyncContext<'_>,
    topic_partition: &TopicPartition,
    seal: Seal,
) -> Result<(), String> {
    let cluster = &sync.source.cluster;
    let topic = cluster
        .topic(&topic_partition.topic)
        .await
        .err_to_string()?;
    let epoch = topic
        .partition(topic_partition.partition)
        .and_then(|partition| partition.leader_epoch);
    let epoch = epoch.ok_or_else(|| format!("{topic_partition} has no leader at the source"))?;
    match cluster
        .end_offset_for_epoch(&topic_partition.topic, topic_partition.partition, epoch)
        .await
        .err_to_string()?
    {
        Some(end) if end.0 > seal.source_end => Err(format!(
            "the source's leader of {topic_partition} has records that its replicas have not confirmed yet"
        )),
        _ => Ok(()),
    }
}

/// Ends the promotion of a mirror: makes the copied schema subjects writable, and records the
/// mirror as promoted once no partition is read-only. Needs no connection to the source cluster.
#[env::boxed]
pub(super) async fn finish_promotion(
    mirrors: &MirrorService,
    name: &str,
    mirror: &Mirror,
) -> Result<(), String> {
    if mirror.choice.schemas {
        schemas::unlock_subjects(
            mirrors
                .local_clients
                .connect()
                .await
                .map_err(|error| error.message)?,
        )
        .await
        .err_to_string()?;
    }
    if mirrors
        .node()
        .image()
        .mirrored_partitions(name)
        .any(|(_, state)| state.is_read_only())
    {
        return Ok(());
    }
    mirrors
        .submit_change(name, MirrorChange::EnterStage(MirrorStage::Promoted))
        .await
        .map_err(|error| error.message)?;
    tracing::info!(mirror = name, "the mirror is promoted");
    Ok(())
}

/// The source's end offsets after the last `walser mirror copy-back`, which copies records back to
/// the former source. That command has already reported the source's own records below them.
async fn ends_after_copy_back(sync: &SyncContext<'_>) -> HashMap<TopicPartition, i64> {
    let group = format!("{COPY_BACK_GROUP}{}", sync.mirror_name);
    let offsets =
        groups::fetch_group_offsets(&Admin::new(&sync.local_cluster), &group, false).await;
    let ends = offsets.into_iter().flatten().filter_map(|committed| {
        // The command stores that end as the last word of its committed offset's metadata.
        let end = committed.metadata?.rsplit_once(' ')?.1.parse().ok()?;
        Some((committed.topic_partition, end))
    });
    ends.collect()
}

/// Describes the records that the source cluster has received after the mirror was promoted, and
/// that were therefore never copied. One line for each partition.
pub(super) async fn describe_late_records(sync: &SyncContext<'_>) -> Vec<String> {
    let Ok(topics) = sync.source.cluster.topics().await else {
        return Vec::new();
    };
    let source_epochs = HashMap::<_, _>::from_iter(topics.iter().flat_map(|topic| {
        topic
            .partitions
            .iter()
            .map(|partition| ((&*topic.name, partition.id), partition.leader_epoch))
    }));
    let mut sealed = sealed_partitions(&sync.image(), sync.mirror_name);

    // The seal, which records where copying ended, has an epoch above all of the source's. The
    // source only reaches it after a failback has made it a mirror of this cluster. Its new records
    // then come from here, so leave those partitions out.
    sealed.retain(|(topic_partition, _, seal)| {
        let epoch = source_epochs
            .get(&(&*topic_partition.topic, topic_partition.partition))
            .copied()
            .flatten();
        epoch.is_none_or(|epoch| epoch.0 < seal.epoch)
    });

    let ends = source_ends(sync, &sealed).await;
    let copied_back = ends_after_copy_back(sync).await;
    let late = sealed.iter().filter_map(|(topic_partition, _, seal)| {
        let start = copied_back.get(topic_partition).map_or(seal.source_end, |end| seal.source_end.max(*end));
        let end = ends.get(topic_partition).filter(|end| end.0 > start)?;
        Some(format!(
            "the source has the offsets {start} to {} of {topic_partition}, which came after the promotion",
            *end - 1
        ))
    });
    late.collect()
}
