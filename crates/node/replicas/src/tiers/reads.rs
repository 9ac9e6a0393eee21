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
pub const BUCKET_WAIT: Duration = Duration::from_secs(3);

/// Like [`log::Log::read`], with the object that the batches come from.
pub(crate) fn read(
    downloads: &Cache,
    partition: &Partition,
    offsets: Range<Offset>,
    bytes_max: usize,
    at_least_one: bool,
) -> Result<(Slice, Arc<Object>), ReadRefusal> {
    if !partition.is_leader() {
        // A follower may have deleted records before it has heard of their upload.
        return Err(PartitionError::NotLeader.into());
    }

    let manifest =
        partition.remote().filter(|it| offsets.start.0 < it.end).and_then(|it| it.manifest.clone());
    let manifest = manifest.ok_or_else(|| {
        ReadRefusal::BucketAway("the list of the records in the bucket is being rebuilt".to_owned())
    })?;
    let object =
        downloads.object(&manifest, offsets.start..partition.local_start()).map_err(|miss| {
            match miss {
                CacheMiss::Pending(download) => ReadRefusal::Downloading(download),
                CacheMiss::Failed(error) => error.into(),
            }
        })?;

    let slice = object.read(offsets, bytes_max, at_least_one);
    if slice.next >= object.offsets.end {
        downloads.finish(&manifest, &object);
    }
    Ok((slice, object))
}

/// Runs `read` on a thread that may wait for the disk. If it needs a download from the bucket, waits for that and runs it again, for up
/// to `wait`.
pub async fn downloaded<T: Send + 'static>(
    cold_reads: &ColdReads,
    wait: Duration,
    read: impl Fn() -> Result<T, ReadRefusal> + Send + Sync + 'static,
) -> Result<T, ReadRefusal> {
    let read = Arc::new(read);
    let began = Deadline::after(Duration::ZERO);
    loop {
        let read = read.clone();
        match cold_reads
            .run(move || read())
            .await
            .map_err(|error| ReadRefusal::Storage(error.to_string()))?
        {
            Err(ReadRefusal::Downloading(download)) if began.elapsed() < wait => {
                timeout(wait.saturating_sub(began.elapsed()), download.ended()).await;
            }
            outcome => return outcome,
        }
    }
}
