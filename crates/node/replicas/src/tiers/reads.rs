//! Reads of records that only the bucket has.
//!
//! No failure here is "out of range", which would make a reader skip.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use archive::{CacheMiss, RemoteLogCache, RemoteObject};
use env::clock::{Deadline, timeout};
use log::{FirstBatch, LogSlice};
use records::Offset;
use replication::Partition;

use crate::cold_reads::ColdReads;
use crate::error::{PartitionError, PartitionReadError};

/// How long a read waits for the bucket. The download goes on for the next attempt.
pub const DOWNLOAD_TIMEOUT: Duration = Duration::from_secs(3);

/// Reads batches at `offsets` from tiered storage, and returns them with the object that they come
/// from. Never waits: if the object is not in the cache `downloads`, starts its download and fails
/// with `Downloading`.
pub(crate) fn read_remote(
    downloads: &RemoteLogCache,
    partition: &Partition,
    offsets: Range<Offset>,
    bytes_max: usize,
    first_batch: FirstBatch,
) -> Result<(LogSlice, Arc<RemoteObject>), PartitionReadError> {
    let object = get_object(downloads, partition, offsets.start)?;
    let slice = object.read(offsets, bytes_max, first_batch == FirstBatch::AnySize);
    if slice.next_offset >= object.offsets.end {
        mark_read_to_end(downloads, partition, object.offsets.end);
    }
    Ok((slice, object))
}

/// The object in tiered storage that has `offset`. Never waits: if it is not in the cache
/// `downloads`, starts its download and fails with `Downloading`.
pub(super) fn get_object(
    downloads: &RemoteLogCache,
    partition: &Partition,
    offset: Offset,
) -> Result<Arc<RemoteObject>, PartitionReadError> {
    if !partition.is_leader() {
        // A follower may have deleted records before it has heard of their upload.
        return Err(PartitionError::NotLeader.into());
    }

    let manifest_name = partition
        .remote_log()
        .filter(|remote_log| offset.0 < remote_log.end)
        .and_then(|remote_log| remote_log.manifest.clone());
    let manifest_name = manifest_name.ok_or_else(|| {
        PartitionReadError::BucketUnavailable(
            "the list of the records in the bucket is being rebuilt".to_owned(),
        )
    })?;
    downloads
        .get_or_download(&manifest_name, offset..partition.local_start())
        .map_err(|miss| match miss {
            CacheMiss::Pending(download) => PartitionReadError::Downloading(download),
            CacheMiss::Failed(error) => error.into(),
        })
}

/// Marks the partition's object that ends at `object_end` as evictable in `downloads`.
pub(super) fn mark_read_to_end(
    downloads: &RemoteLogCache,
    partition: &Partition,
    object_end: Offset,
) {
    if let Some(remote_log) = partition.remote_log()
        && let Some(manifest_name) = &remote_log.manifest
    {
        downloads.mark_read_to_end(manifest_name, object_end);
    }
}

/// Runs `read` on a thread that may wait for the disk. If it fails because it needs a download from
/// tiered storage, waits for that and runs it again, for up to `download_timeout`.
pub async fn read_with_download<T: Send + 'static>(
    cold_reads: &ColdReads,
    download_timeout: Duration,
    read: impl Fn() -> Result<T, PartitionReadError> + Send + Sync + 'static,
) -> Result<T, PartitionReadError> {
    let read = Arc::new(read);
    // A deadline of now serves as a stopwatch.
    let start_time = Deadline::after(Duration::ZERO);
    loop {
        let read = read.clone();
        match cold_reads
            .run(move || read())
            .await
            .map_err(|error| PartitionReadError::Storage(error.to_string()))?
        {
            Err(PartitionReadError::Downloading(download))
                if start_time.elapsed() < download_timeout =>
            {
                timeout(
                    download_timeout.saturating_sub(start_time.elapsed()),
                    download.wait(),
                )
                .await;
            }
            result => return result,
        }
    }
}
