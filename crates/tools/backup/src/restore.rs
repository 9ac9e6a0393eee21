//! Checks the records of a backup, or writes them into the logs of a new data directory.

use std::sync::Arc;

use bucket::Bucket;
use log::Log;
use records::{LeaderEpoch, Offset, batches};

use crate::error::{BackupError, malformed};
use crate::index::SavedPartition;
use crate::progress::Progress;
use crate::reader::{OnLostObject, PartitionReader};

/// Downloads a backed-up partition, and checks each object, each batch's CRC, and that offsets and
/// leader epochs never go back.
#[env::boxed]
pub async fn verify_partition(
    bucket: &Bucket,
    saved_partition: &SavedPartition,
    progress: &Progress,
) -> Result<(), BackupError> {
    let verification = async {
        // A restore can mostly do without the manifest, but the operator should hear of its loss.
        if let Some(name) = &saved_partition.manifest {
            let object_prefix = saved_partition.object_prefix(bucket);
            object_prefix
                .entries(
                    &*object_prefix.get_manifest(name).await?,
                    saved_partition.start,
                )
                .await?;
        }

        let mut reader = PartitionReader::open(
            bucket,
            saved_partition,
            saved_partition.start..saved_partition.end,
            OnLostObject::Fail,
            progress,
        )
        .await?;
        let mut end_offset = Offset::ZERO;
        let mut epoch = LeaderEpoch::NONE;
        while let Some(bytes) = reader.next_batches().await? {
            for batch in batches(&bytes) {
                let header = batch
                    .and_then(|batch| batch.check_crc().map(|()| batch.header))
                    .map_err(malformed)?;
                if header.base_offset < end_offset || header.leader_epoch < epoch {
                    return Err(malformed(format_args!(
                        "the batch at offset {} does not follow the one before",
                        header.base_offset
                    )));
                }
                end_offset = header.next_offset();
                epoch = header.leader_epoch;
            }
        }
        Ok(())
    };
    verification
        .await
        .map_err(|error| error.in_partition(&saved_partition.topic, saved_partition.partition))
}

/// Restores a backed-up partition into a log that is empty or partly restored, and syncs the log.
/// Returns a message for each offset range that was skipped because its object is lost.
#[env::boxed]
pub async fn restore_log(
    bucket: &Bucket,
    saved_partition: &SavedPartition,
    log: &Arc<Log>,
    on_loss: OnLostObject,
    progress: &Progress,
) -> Result<Vec<String>, BackupError> {
    let restore = async {
        // Nothing is restored yet, so the log has to begin at the backup's start offset.
        if log.log_end().0 <= saved_partition.start {
            log.truncate_fully_and_start_at(Offset(saved_partition.start))
                .map_err(log_error)?;
        }

        let mut reader = PartitionReader::open(
            bucket,
            saved_partition,
            // An interrupted restore continues at the log's end.
            log.log_end().0..saved_partition.end,
            on_loss,
            progress,
        )
        .await?;
        while let Some(batches) = reader.next_batches().await? {
            let log = log.clone();
            env::blocking(move || log.append_as_follower(&batches))
                .await
                .map_err(log_error)?
                .map_err(log_error)?;
        }
        log.sync()
            .and_then(|_| log.advance_log_start(Offset(saved_partition.start)))
            .map_err(log_error)?;
        Ok::<_, BackupError>(reader.loss_messages)
    };
    restore
        .await
        .map_err(|error| error.in_partition(&saved_partition.topic, saved_partition.partition))
}

fn log_error(error: impl std::fmt::Display) -> BackupError {
    BackupError::Log(error.to_string())
}
