//! Writes the new data directory: copies of the partitions, opened and closed as a broker would,
//! and a metadata log that knows them.

use std::io::IoSlice;
use std::path::Path;

use env::Disk;
use env::disk::OpenMode;
use log::{FullSpeed, LogDir};
use metadata::{
    AdoptedTopic, ConfigAlteration, ConfigChange, ConfigResource, NodeId, Operation, TopicId,
};
use records::{
    Attributes, Batch, BatchHeader, Codec, LeaderEpoch, ProducerEpoch, Timestamp,
    recompress_section,
};

use super::source::{Gap, Plan, Topic};
use crate::error::ImportError;

/// Copies the planned partitions into the new log directory `dir`, and checks the copies. Calls `done` with the size of each partition
/// twice: after its copy and after its check.
pub fn copy(
    disk: &dyn Disk,
    dir: &LogDir,
    plan: &Plan,
    done: &dyn Fn(u64),
) -> Result<(), ImportError> {
    let building = dir.path();
    for partition in plan.topics.iter().flat_map(|topic| &topic.partitions) {
        let Some(name) = partition.dir.file_name() else { continue };
        let dir = building.join(name);
        disk.create_private_dir(&dir)?;
        for file in &partition.files {
            disk.copy(&partition.dir.join(file), &dir.join(file))?;
        }
        for gap in &partition.gaps {
            fill(disk, &dir, gap)?;
        }
        done(partition.bytes);
    }

    disk.sync_all(building)?;
    plan.topics.iter().try_for_each(|topic| open_all(dir, topic, done))
}

/// Appends batches without records for the offsets that are missing at the end of a segment, as our
/// own cleaner leaves them.
fn fill(disk: &dyn Disk, dir: &Path, gap: &Gap) -> Result<(), ImportError> {
    let file = disk.open(&dir.join(&gap.file), OpenMode::Write)?;
    let mut first = gap.first;
    while first < gap.end {
        let header = BatchHeader {
            base_offset: first,
            batch_length: 0,
            leader_epoch: gap.leader_epoch,
            magic: 2,
            crc: 0,
            attributes: Attributes::default(),
            last_offset_delta: i32::try_from(gap.end - first - 1).unwrap_or(i32::MAX),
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
        first = header.next_offset();
    }
    Ok(())
}

/// Opens each log and checks every batch of the copy.
fn open_all(dir: &LogDir, topic: &Topic, done: &dyn Fn(u64)) -> Result<(), ImportError> {
    let failed = |error: &dyn std::fmt::Display| ImportError::Failed(error.to_string());
    for (number, partition) in (0..).zip(&topic.partitions) {
        let range = (partition.log_start.min(partition.log_end), partition.log_end);
        let log = dir
            .adopt_log(&topic.name, number, topic.id, topic.resolved.log.clone(), range)
            .map_err(|error| failed(&error))?;
        log.scrub(&FullSpeed).map_err(|error| failed(&error))?;

        if let Some(damage) = log.damages().first() {
            return Err(ImportError::Failed(format!(
                "the copy of {} is damaged from offset {} on: {}; nothing was imported",
                partition.dir.display(),
                damage.first,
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

        log.close().map_err(|error| failed(&error))?;
        done(partition.bytes);
    }
    Ok(())
}

/// The metadata operations that give the new cluster its topics and settings.
#[must_use]
pub fn operations(node: NodeId, plan: &Plan) -> Vec<Operation> {
    let adopt = |topic: &Topic| {
        // The new epoch must exceed that of the last Kafka leader, which is in the records.
        let epochs =
            topic.partitions.iter().map(|found| LeaderEpoch(found.leader_epoch.max(0) + 1));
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
        let alterations =
            vec![ConfigAlteration { resource: ConfigResource::ClusterDefault, change }];
        Operation::AlterConfigs { alterations }
    });
    let secured =
        plan.is_secured.then(|| Operation::ChangePolicy(vec![access::Change::MarkSecured]));
    plan.topics.iter().map(adopt).chain(settings).chain(secured).collect()
}
