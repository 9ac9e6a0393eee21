//! Plans a run, and carries it out.

use client::{Admin, ConsumerOptions, Isolation, OffsetRanges, OffsetReset, RangeReader};
use mirror::COPY_BACK_GROUP;
use records::Codec;

use crate::clusters::ClusterPair;
use crate::deletions;
use crate::error::CopyBackError;
use crate::groups::{self, GroupToCopy};
use crate::sending::CopyProducer;

/// What a run has to do.
pub struct CopyPlan {
    /// The range of offsets that each local partition has, up to its last stable offset.
    local_ranges: OffsetRanges,
    /// The part of each range that the target lacks.
    pub missing: OffsetRanges,
    groups: Vec<GroupToCopy>,
    /// Which records are lost, or come twice.
    pub notes: Vec<String>,
}

/// What a run has done.
pub struct CopyOutcome {
    /// The number of copied records, with the rebuilt tombstones.
    pub records: u64,
    /// The number of copied groups.
    pub groups: usize,
    /// Which groups get records twice.
    pub notes: Vec<String>,
    /// A message for each group whose offsets the target has not taken.
    pub group_failures: Vec<String>,
}

impl CopyPlan {
    /// Reads both clusters, and finds the records and group offsets that the target cluster lacks.
    /// Fails while consumers run that would process a record twice.
    pub async fn compute(
        clusters: &mut ClusterPair,
        excluded_groups: &[String],
    ) -> Result<CopyPlan, CopyBackError> {
        let mut notes = clusters.scan_target().await?;
        let local_ranges = clusters.local_ranges(Isolation::ReadCommitted).await?;
        let (missing, deletion_notes) = clusters.missing_ranges(&local_ranges);
        notes.extend(deletion_notes);

        let mut excluded = excluded_groups.to_vec();
        // These groups only store the progress of copy-back itself.
        excluded.push(format!("{COPY_BACK_GROUP}*"));
        let groups = groups::fetch_groups(
            &clusters.local,
            &clusters.target,
            &clusters.offset_maps,
            &excluded,
        )
        .await?;
        let blockers = Vec::from_iter(
            groups
                .iter()
                .filter_map(|group| group.blocking_reason(&missing, &clusters.offset_maps)),
        );
        if !blockers.is_empty() {
            return Err(CopyBackError::ConsumersRun(blockers));
        }
        Ok(CopyPlan {
            local_ranges,
            missing,
            groups,
            notes,
        })
    }

    /// The groups whose offsets are copied.
    #[must_use]
    pub fn group_ids(&self) -> Vec<&str> {
        self.groups.iter().map(|group| group.id.as_str()).collect()
    }

    /// Predicts which groups will get records twice.
    #[must_use]
    pub fn group_notes(&self, clusters: &ClusterPair) -> Vec<String> {
        groups::planned_notes(&self.groups, &self.missing, &clusters.offset_maps)
    }
}

/// Copies the missing records and tombstones to the target cluster, saves the progress, and then
/// commits the groups' translated offsets there.
///
/// `start_progress` gets the number of offsets to copy. Its result then gets the number of those
/// that are done.
pub async fn execute<P: Fn(u64)>(
    clusters: &mut ClusterPair,
    excluded_groups: &[String],
    codec: Codec,
    start_progress: impl FnOnce(u64) -> P,
) -> Result<CopyOutcome, CopyBackError> {
    // A person may have taken long to agree, and another run may have copied meanwhile.
    let CopyPlan {
        local_ranges,
        missing,
        groups,
        ..
    } = CopyPlan::compute(clusters, excluded_groups).await?;
    let mut producer = CopyProducer::open(&clusters.target, &local_ranges, codec).await?;
    let mut copied = copy_records(clusters, &mut producer, missing, start_progress).await?;
    let tombstones = deletions::rebuild_tombstones(clusters, &local_ranges).await?;

    // No local partition may have grown meanwhile. Otherwise a group could be ahead of the copy,
    // and a key could wrongly seem deleted.
    let current_ranges = clusters.local_ranges(Isolation::ReadUncommitted).await?;
    let grown_partition = current_ranges.iter().find(|(topic_partition, range)| {
        local_ranges
            .get(*topic_partition)
            .is_none_or(|range_before| range_before.end < range.end)
    });
    if grown_partition.is_none() {
        copied += tombstones.len() as u64;
        producer.send(tombstones, &clusters.offset_maps).await?;
    }
    // Saving the progress needs the target's log end after the copy.
    clusters.scan_target().await?;
    clusters.save_progress(&local_ranges).await?;
    if let Some((topic_partition, _)) = grown_partition {
        return Err(CopyBackError::failed(format!(
            "{topic_partition} has new records or an open transaction here; stop its producers"
        )));
    }

    let target = Admin::new(&clusters.target);
    let mut notes = Vec::new();
    let mut failures = Vec::new();
    for group in &groups {
        match group
            .commit_at_target(&clusters.local, &target, &clusters.offset_maps)
            .await
        {
            Ok(group_notes) => notes.extend(group_notes),
            Err(error) => {
                failures.push(format!("the group {} is not copied: {error}", group.id));
            }
        }
    }

    Ok(CopyOutcome {
        records: copied,
        groups: groups.len() - failures.len(),
        notes,
        group_failures: failures,
    })
}

/// Sends the committed records in the ranges `missing` to the target. Returns the number of
/// records.
async fn copy_records<P: Fn(u64)>(
    clusters: &ClusterPair,
    producer: &mut CopyProducer,
    missing: OffsetRanges,
    start_progress: impl FnOnce(u64) -> P,
) -> Result<u64, CopyBackError> {
    // If retention deletes records before they are read, the copy fails instead of having a gap.
    let options = ConsumerOptions {
        isolation: Isolation::ReadCommitted,
        reset: OffsetReset::Fail,
        ..ConsumerOptions::default()
    };
    let mut reader = RangeReader::new(&clusters.local, options);
    reader.assign(missing).await?;
    let total = reader.remaining_offsets();
    let report_progress = start_progress(total);

    let mut copied = 0;
    while let Some(records) = reader.next_records().await? {
        copied += records.len() as u64;
        producer.send(records, &clusters.offset_maps).await?;
        report_progress(total - reader.remaining_offsets());
    }
    Ok(copied)
}
