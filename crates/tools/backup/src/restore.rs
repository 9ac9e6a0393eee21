//! Checks the records of a backup, or writes them into the logs of a new data directory.

use std::sync::Arc;

use bucket::Bucket;
use log::Log;
use records::{LeaderEpoch, Offset, batches};

use crate::error::{BackupError, malformed};
use crate::index::SavedPartition;
use crate::progress::Progress;
use crate::reader::{OnLoss, Reader};

/// Downloads all of a partition, and checks each object and each batch.
#[env::boxed]
pub async fn verify(
    bucket: &Bucket,
    saved: &SavedPartition,
    progress: &Progress,
) -> Result<(), BackupError> {
    let checking = async {
        // A restore can mostly do without the manifest, but a person should hear of its loss.
        if let Some(name) = &saved.manifest {
            let folder = saved.folder(bucket);
            folder.entries(&*folder.manifest(name).await?, saved.start).await?;
        }

        let mut reader =
            Reader::open(bucket, saved, saved.start..saved.end, OnLoss::Fail, progress).await?;
        let mut end = Offset::ZERO;
        let mut epoch = LeaderEpoch::NONE;
        while let Some(all) = reader.next().await? {
            for batch in batches(&all) {
                let header =
                    batch.and_then(|it| it.check_crc().map(|()| it.header)).map_err(malformed)?;
                if header.base_offset < end || header.leader_epoch < epoch {
                    return Err(malformed(format_args!(
                        "the batch at offset {} does not follow the one before",
                        header.base_offset
                    )));
                }
                end = header.next_offset();
                epoch = header.leader_epoch;
            }
        }
        Ok(())
    };
    checking.await.map_err(|error| error.of(&saved.topic, saved.partition))
}

/// Writes a saved partition into a log that is empty or partly restored, and syncs the log. Returns a message for each skipped range.
#[env::boxed]
pub async fn write_log(
    bucket: &Bucket,
    saved: &SavedPartition,
    log: &Arc<Log>,
    on_loss: OnLoss,
    progress: &Progress,
) -> Result<Vec<String>, BackupError> {
    let writing = async {
        if log.log_end().0 <= saved.start {
            log.restart_at(Offset(saved.start)).map_err(failed)?;
        }

        let mut reader =
            Reader::open(bucket, saved, log.log_end().0..saved.end, on_loss, progress).await?;
        while let Some(all) = reader.next().await? {
            let log = log.clone();
            env::blocking(move || log.append_as_follower(&all))
                .await
                .map_err(failed)?
                .map_err(failed)?;
        }
        log.sync().and_then(|_| log.advance_log_start(Offset(saved.start))).map_err(failed)?;
        Ok::<_, BackupError>(reader.losses)
    };
    writing.await.map_err(|error| error.of(&saved.topic, saved.partition))
}

fn failed(error: impl std::fmt::Display) -> BackupError {
    BackupError::Log(error.to_string())
}
