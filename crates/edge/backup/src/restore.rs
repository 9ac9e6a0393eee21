//! Reads the records of a backup: to check them, or to write them into new logs. It changes nothing in the bucket.

use std::sync::Arc;

use archive::{Folder, Object};
use bucket::{Bucket, BucketError};
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt};
use log::Log;
use records::{LeaderEpoch, Offset, batches};

use crate::error::{BackupError, malformed};
use crate::index::Saved;

/// Objects of one partition that are downloaded at the same time.
const DOWNLOADS_AT_ONCE: usize = 4;

/// Downloads all of a partition, and checks each object and each batch. `done` gets the size of each object.
pub async fn verify(
    bucket: &Bucket,
    saved: &Saved,
    done: &(dyn Fn(u64) + Sync),
) -> Result<(), BackupError> {
    let last = parking_lot::Mutex::new((Offset::ZERO, LeaderEpoch::NONE));
    let check = move |all: Bytes| {
        batches(&all).try_for_each(|batch| {
            let header =
                batch.and_then(|it| it.check_crc().map(|()| it.header)).map_err(malformed)?;
            let (end, epoch) =
                std::mem::replace(&mut *last.lock(), (header.next_offset(), header.leader_epoch));
            match header.base_offset >= end && header.leader_epoch >= epoch {
                true => Ok(()),
                false => Err(malformed(format_args!(
                    "the batch at offset {} does not follow the one before",
                    header.base_offset
                ))),
            }
        })
    };
    read(bucket, saved, Arc::new(check), done)
        .await
        .map_err(|error| error.of(&saved.topic, saved.partition))
}

/// Writes a partition into an empty log, and syncs that.
pub async fn write_log(
    bucket: &Bucket,
    saved: &Saved,
    log: &Arc<Log>,
    done: &(dyn Fn(u64) + Sync),
) -> Result<(), BackupError> {
    let failed = |error: &dyn std::error::Error| BackupError::Log(error.to_string());
    let writing = async {
        log.restart_at(Offset(saved.start)).map_err(|it| failed(&it))?;
        let target = log.clone();
        let append =
            move |all: Bytes| target.append_as_follower(&all).map(drop).map_err(|it| failed(&it));
        read(bucket, saved, Arc::new(append), done).await?;
        log.sync()
            .and_then(|_| log.advance_log_start(Offset(saved.start)))
            .map_err(|it| failed(&it))
    };
    writing.await.map_err(|error| error.of(&saved.topic, saved.partition))
}

type Take = Arc<dyn Fn(Bytes) -> Result<(), BackupError> + Send + Sync>;

/// Gives the batches of each object to `take`, in order, on a thread that may wait.
#[env::boxed]
async fn read(
    bucket: &Bucket,
    saved: &Saved,
    take: Take,
    done: &(dyn Fn(u64) + Sync),
) -> Result<(), BackupError> {
    let (mut next, mut entries) = (saved.start, Vec::new());
    let folder =
        Folder::new(bucket, saved.manifest.as_deref().map(Folder::name_of).unwrap_or_default());
    if let Some(name) = &saved.manifest {
        let manifest = folder.manifest(name).await?;
        while let Some(entry) =
            folder.find(&manifest, next, i64::MIN).await?.filter(|it| it.first <= next)
        {
            next = entry.end;
            entries.push(entry);
        }
    }
    if next != saved.end {
        return Err(malformed(format_args!(
            "the objects end at offset {next}, and not at {}",
            saved.end
        )));
    }
    let downloads = entries.into_iter().map(|entry| {
        let folder = folder.clone();
        env::spawn(async move { Ok::<_, BucketError>((folder.object(&entry).await?, entry.bytes)) })
    });
    let mut objects = futures_util::stream::iter(downloads).buffered(DOWNLOADS_AT_ONCE).boxed();
    while let Some(object) = objects.try_next().await.map_err(malformed)? {
        let ((object, bytes), take, start): ((Object, u64), _, _) =
            (object?, take.clone(), Offset(saved.start));
        let taking = env::blocking(move || {
            take(
                object
                    .read(start.max(object.offsets.start)..Offset::MAX, usize::MAX, true)
                    .load()
                    .map_err(malformed)?,
            )
        });
        taking.await.map_err(malformed)??;
        done(bytes);
    }
    Ok(())
}
