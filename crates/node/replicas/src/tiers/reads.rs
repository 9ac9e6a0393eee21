//! Reads of records that only the bucket has.
//!
//! No failure here is "out of range", which would make a reader skip.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use archive::{Cache, CacheMiss, Object};
use env::clock::{Deadline, timeout};
use log::Slice;
use records::Offset;
use replication::Partition;

use crate::cold_reads::ColdReads;
use crate::error::{PartitionError, ReadRefusal};

/// How long a read waits for the bucket. The download goes on for the next attempt.
#[deprecated = "RN:pub:6473417:BUCKET_WAIT:DOWNLOAD_TIMEOUT"]
pub const BUCKET_WAIT: Duration = Duration::from_secs(3);

/// Whether a read returns its first batch even if that exceeds the size limit.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum FirstBatch {
    AnySize,
    WithinLimit,
}

/// Reads batches at `offsets` from tiered storage, and returns them with the object that they come from. Never waits: if the object is not in the cache `downloads`, starts its download and fails with `Downloading`.
pub(crate) fn read_remote(
    downloads: &Cache,
    partition: &Partition,
    offsets: Range<Offset>,
    bytes_max: usize,
    first_batch: FirstBatch,
) -> Result<(Slice, Arc<Object>), ReadRefusal> {
    if !partition.is_leader() {
        // A follower may have deleted records before it has heard of their upload.
        return Err(PartitionError::NotLeader.into());
    }

    let manifest_name = partition
        .remote()
        .filter(|remote_log| offsets.start.0 < remote_log.end)
        .and_then(|remote_log| remote_log.manifest.clone());
    let manifest_name = manifest_name.ok_or_else(|| {
        ReadRefusal::BucketAway("the list of the records in the bucket is being rebuilt".to_owned())
    })?;
    let object = downloads.object(&manifest_name, offsets.start..partition.local_start()).map_err(
        |miss| match miss {
            CacheMiss::Pending(download) => ReadRefusal::Downloading(download),
            CacheMiss::Failed(error) => error.into(),
        },
    )?;

    let slice = object.read(offsets, bytes_max, first_batch == FirstBatch::AnySize);
    if slice.next >= object.offsets.end {
        // The object is read to its end, so the cache may evict it.
        downloads.finish(&manifest_name, &object);
    }
    Ok((slice, object))
}

/// Runs `read` on a thread that may wait for the disk. If it fails because it needs a download from tiered storage, waits for that and runs it again, for up to `download_timeout`.
#[deprecated = "RN:pub:8296869:downloaded:read_with_download"]
pub async fn downloaded<T: Send + 'static>(
    cold_reads: &ColdReads,
    download_timeout: Duration,
    read: impl Fn() -> Result<T, ReadRefusal> + Send + Sync + 'static,
) -> Result<T, ReadRefusal> {
    let read = Arc::new(read);
    // A deadline of now serves as a stopwatch.
    let start_time = Deadline::after(Duration::ZERO);
    loop {
        let read = read.clone();
        match cold_reads
            .run(move || read())
            .await
            .map_err(|error| ReadRefusal::Storage(error.to_string()))?
        {
            Err(ReadRefusal::Downloading(download)) if start_time.elapsed() < download_timeout => {
                timeout(download_timeout.saturating_sub(start_time.elapsed()), download.ended())
                    .await;
            }
            result => return result,
        }
    }
}
