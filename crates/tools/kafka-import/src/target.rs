//! Writes the new data directory: copies of the partitions, opened and closed as a broker would,
//! and a metadata log that knows them.

use std::io::IoSlice;
use std::path::Path;

use env::Disk;
use env::disk::OpenMode;
use log::{LogDir, Unthrottled};
use metadata::{
    AdoptedTopic, ConfigAlteration, ConfigChange, ConfigResource, NodeId, Operation, TopicId,
};
use records::{
    Attributes, Batch, BatchHeader, Codec, LeaderEpoch, ProducerEpoch, Timestamp,
    recompress_section,
};

use super::source::{ImportPlan, OffsetGap, Topic};
use crate::error::ImportError;

/// Copies the planned Kafka partitions into the new log directory `dir`, and checks the copies.
/// Calls `on_progress` with the size of each partition twice: after its copy and after its check.
pub fn copy_partitions(
    disk: &dyn Disk,
    dir: &LogDir,
    plan: &ImportPlan,
    on_progress: &dyn Fn(u64),
) -> Result<(), ImportError> {
    let target_root = dir.path();
    for partition in plan.topics.iter().flat_map(|topic| &topic.partitions) {
        let Some(name) = partition.dir.file_name() else {
            continue;
        };
        let dir = target_root.join(name);
        disk.create_private_dir(&dir)?;
        for file in &partition.files {
            disk.copy(&partition.dir.join(file), &dir.join(file))?;
        }
        for gap in &partition.gaps {
            fill_offset_gap(disk, &dir, gap)?;
        }
        on_progress(partition.bytes);
    }

    disk.sync_all(target_root)?;
    plan.topics
        .iter()
        .try_for_each(|topic| verify_copied_logs(dir, topic, on_progress))
}

/// Appends empty batches for the offsets that Kafka's cleaner has removed at the end of a segment.
/// Walser's logs need them to tell a compacted segment from a truncated one.
fn fill_offset_gap(disk: &dyn Disk, dir: &Path, gap: &OffsetGap) -> Result<(), ImportError> {
    let file = disk.open(&dir.join(&gap.file), OpenMode::Write)?;
    let mut next_offset = gap.start_offset;
    while next_offset < gap.end_offset {
        let header = BatchHeader {
            base_offset: next_offset,
            batch_length: 0,
            leader_epoch: gap.leader_epoch,
            magic: 2,
            crc: 0,
            attributes: Attributes::default(),
            last_offset_delta: i32::try_from(gap.end_offset - next_offset - 1).unwrap_or(i32::MAX),
            base_timestamp: Timestamp::NONE,
            max_timestamp: Timestamp::NONE,
            producer_id: None,
            producer_epoch: ProducerEpoch::NONE,
            base_sequence: -1,
            record_count: 0,
        };

        // Fills in length and checksum.
        let batch = recompress_section(&Batch { header, bytes: &[] }, Codec::None, None, &[])
            .map_err(|error| ImportError::Failed(error.to_string()))?;
        file.write_all_at(&[IoSlice::new(&batch)], file.len()?)?;
        next_offset = header.next_offset();
    }
    Ok(())
}

/// Opens the copy of each partition of `topic` as a log, checks every batch and the log end offset,
/// and closes it cleanly. Calls `on_progress` with the size of each.
fn verify_copied_logs(
    dir: &LogDir,
    topic: &Topic,
    on_progress: &dyn Fn(u64),
) -> Result<(), ImportError> {
    let import_error = |error: &dyn std::fmt::Display| ImportError::Failed(error.to_string());
    for (partition_index, partition) in (0..).zip(&topic.partitions) {
        let range = (
            partition.log_start.min(partition.log_end),
            partition.log_end,
        );
        let log = dir
            .adopt_log(
                &topic.name,
                partition_index,
                topic.id,
                topic.resolved_config.log.clone(),
                range,
            )
            .map_err(|error| import_error(&error))?;
        log.scrub(&Unthrottled)
            .map_err(|error| import_error(&error))?;

        if let Some(damage) = log.damaged_ranges().first() {
            return Err(ImportError::Failed(format!(
                "the copy of {} is damaged from offset {} on: {}; nothing was imported",
                partition.dir.display(),
                damage.start_offset,
                damage.what
            )));
        }

        if log.log_end() != partition.log_end {
            return Err(ImportError::Failed(format!(
                "the copy of {} ends at offset {} and not at {}; nothing was imported",
                partition.dir.display(),
                log.log_end(),
                partition.log_end
            )));
        }

        log.close().map_err(|error| import_error(&error))?;
        on_progress(partition.bytes);
    }
    Ok(())
}

/// The metadata operations that give the new cluster its topics and settings.
#[must_use]
pub fn metadata_operations(node: NodeId, plan: &ImportPlan) -> Vec<Operation> {
    let adopt = |topic: &Topic| {
        // The new epoch must exceed that of the last Kafka leader, which is in the records.
        let epochs = topic
            .partitions
            .iter()
            .map(|partition| LeaderEpoch(partition.leader_epoch.max(0) + 1));
        let adopted = AdoptedTopic {
            id: TopicId(topic.id),
            name: topic.name.clone(),
            leader_epochs: epochs.collect(),
            configs: topic.configs.clone(),
            internal: topic.name == metadata::internal::OFFSETS_TOPIC,
        };
        Operation::AdoptTopics {
            node,
            topics: vec![adopted],
            next_producer_id: plan.next_producer_id,
        }
    };

    let settings = (!plan.broker_configs.is_empty()).then(|| {
        let change = ConfigChange::Replace(plan.broker_configs.clone());
        let alterations = vec![ConfigAlteration {
            resource: ConfigResource::ClusterDefault,
            change,
        }];
        Operation::AlterConfigs { alterations }
    });
    let mark_secured = plan
        .is_secured
        .then(|| Operation::ChangePolicy(vec![access::PolicyChange::MarkSecured]));
    plan.topics
        .iter()
        .map(adopt)
        .chain(settings)
        .chain(mark_secured)
        .collect()
}
