//! Downloads objects for readers, and keeps them in a bounded memory.
//!
//! No thread waits for the bucket. A read that misses starts a download and returns a handle to it.
//! The download outlives the read, and all readers of an object share it. An object can be evicted
//! once it was read to its end, or is idle. Until one can, further downloads queue up, so many
//! readers cannot evict each other's objects unread.
//!
//! `state` is held for look-ups, and never across an `await`.

use std::collections::{BTreeMap, HashMap};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bucket::{Bucket, BucketError};
use env::Env;
use log::TimestampAndOffset;
use parking_lot::Mutex;
use records::{Offset, Timestamp};
use tokio::runtime::Handle;
use tokio::sync::{OnceCell, watch};

use crate::folder::{MARKER_BYTES_MAX, ManifestCache, RemotePartition, cluster_marker_key};
use crate::manifest::ManifestEntry;
use crate::object::RemoteObject;

/// How many objects are downloaded ahead of a sequential reader, which comes from the previous
/// object. Other readers get one.
const READ_AHEAD_OBJECTS: usize = 4;
/// An object that nobody has used for this long can be evicted to free memory.
const EVICTABLE_AFTER: Duration = Duration::from_secs(3);
/// An object that nobody has used for this long is evicted even if memory is free.
const EXPIRES_AFTER: Duration = Duration::from_secs(30);
/// How long readers get the error of a failed download, before one of them tries again.
const RETRY_BACKOFF: Duration = Duration::from_millis(500);
/// How often the first queued download checks for free memory.
const MEMORY_POLL_INTERVAL: Duration = Duration::from_millis(5);
/// Downloads that run or wait. A client can ask for any number of offsets.
const DOWNLOADS_MAX: usize = 1_024;

/// Why an object is not in the cache.
#[derive(Clone, Debug)]
pub enum CacheMiss {
    /// The object is being downloaded.
    Pending(Download),
    /// The last attempt has failed.
    Failed(BucketError),
}

/// A download under way.
#[derive(Clone, Debug)]
pub struct Download(watch::Receiver<Option<BucketError>>);

impl Download {
    /// Waits until another read may succeed, or gets the failure.
    pub async fn wait(mut self) {
        let _ = self.0.wait_for(Option::is_some).await;
    }
}

/// What was missing when a read from the bucket failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MissingPart {
    /// A usable response: the request to the bucket failed.
    Response,
    /// A manifest or a page.
    Manifest,
    /// The entry for the offset: a rebuilt manifest has a hole there.
    Entry,
    /// An object with records.
    Object,
}

/// Records that a reader has requested, and the bucket has not returned.
#[derive(Clone, Debug)]
pub struct ReadFailure {
    /// The offsets, as far as they are known.
    pub offsets: Range<Offset>,
    /// What the bucket has responded.
    pub error: BucketError,
    /// What is missing.
    pub missing: MissingPart,
    /// The manifest that the reader has used.
    pub manifest: Arc<str>,
    /// When the read failed, on the monotonic clock.
    failed_at: Duration,
}

/// The downloads of one node. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct RemoteLogCache(Option<Arc<CacheInner>>);

#[derive(Debug)]
struct CacheInner {
    env: Env,
    runtime: Handle,
    bucket: Bucket,
    bytes_max: u64,
    manifests: Arc<ManifestCache>,
    state: Mutex<CacheState>,
    /// Downloads queue up on this lock for free memory.
    admission_lock: tokio::sync::Mutex<()>,
}

/// A partition's prefix in the bucket, and an offset in that partition.
type CacheKey = (Arc<str>, Offset);
type ObjectCell = Arc<OnceCell<Arc<RemoteObject>>>;

#[derive(Debug, Default)]
struct CacheState {
    /// The cached objects, by partition prefix and end offset (exclusive).
    slots: BTreeMap<CacheKey, Slot>,
    downloads: HashMap<CacheKey, Download>,
    read_failures: BTreeMap<Arc<str>, ReadFailure>,
}

#[derive(Debug)]
struct Slot {
    cell: ObjectCell,
    bytes: u64,
    last_used: Duration,
    has_been_read: bool,
    is_read_to_end: bool,
}

impl RemoteLogCache {
    /// Creates the node's cache of objects downloaded from tiered storage, with at most
    /// `bytes_max`. A node without a bucket uses `RemoteLogCache::default` instead.
    #[must_use]
    pub fn new(env: &Env, bucket: Bucket, bytes_max: u64) -> RemoteLogCache {
        RemoteLogCache(Some(Arc::new(CacheInner {
            env: env.clone(),
            runtime: Handle::current(),
            bucket,
            bytes_max,
            manifests: Default::default(),
            state: Default::default(),
            admission_lock: Default::default(),
        })))
    }

    /// The bucket of this node.
    #[must_use]
    pub fn bucket(&self) -> Option<&Bucket> {
        self.0.as_ref().map(|shared| &shared.bucket)
    }

    fn inner(&self) -> Result<&Arc<CacheInner>, BucketError> {
        self.0
            .as_ref()
            .ok_or_else(|| BucketError::Failed("this node has no remote.storage.url".to_owned()))
    }

    /// Returns a handle to the partition whose objects have the prefix `name`. All such handles
    /// share one cache of manifests.
    pub fn partition(&self, name: &str) -> Result<RemotePartition, BucketError> {
        let shared = self.inner()?;
        Ok(RemotePartition {
            bucket: shared.bucket.clone(),
            prefix: name.into(),
            manifests: shared.manifests.clone(),
        })
    }

    /// Returns the cached tiered-storage object that contains `offsets.start`. On a miss, starts or
    /// joins its download without waiting. `manifest` is the key of the manifest that lists the
    /// partition's objects.
    ///
    /// The first read of an object also starts to download the following objects, up to
    /// `offsets.end`.
    pub fn get_or_download(
        &self,
        manifest: &Arc<str>,
        offsets: Range<Offset>,
    ) -> Result<Arc<RemoteObject>, CacheMiss> {
        let inner = self.inner().map_err(CacheMiss::Failed)?;
        let partition = self
            .partition(RemotePartition::prefix_of(manifest))
            .map_err(CacheMiss::Failed)?;
        let offset = offsets.start;
        let mut state = inner.state.lock();
        // Slots are keyed by their exclusive end offset.
        let candidate = state
            .slots
            .range_mut((partition.prefix.clone(), offset.next())..)
            .next()
            .filter(|((name, _), _)| *name == partition.prefix);

        if let Some((_, slot)) = candidate
            && let Some(object) = slot
                .cell
                .get()
                .filter(|object| object.offsets.start <= offset)
                .cloned()
        {
            slot.last_used = inner.env.clock.monotonic();
            let is_first_read = !slot.has_been_read;
            slot.has_been_read = true;
            if is_first_read {
                // The reader is sequential if the preceding object is cached too.
                let is_sequential = state
                    .slots
                    .contains_key(&(partition.prefix.clone(), object.offsets.start));
                let read_ahead = inner.clone().read_ahead(
                    partition,
                    manifest.clone(),
                    object.offsets.end..offsets.end,
                    if is_sequential { READ_AHEAD_OBJECTS } else { 1 },
                );
                inner.spawn(read_ahead);
            }
            return Ok(object);
        }

        let key = (partition.prefix.clone(), offset);
        if let Some(download) = state.downloads.get(&key) {
            let error = download.0.borrow().clone();
            return Err(match error {
                Some(error) => CacheMiss::Failed(error),
                None => CacheMiss::Pending(download.clone()),
            });
        }

        if state.downloads.len() >= DOWNLOADS_MAX {
            return Err(CacheMiss::Failed(BucketError::Failed(
                "too many readers wait for it".to_owned(),
            )));
        }

        let (error_sender, download) = watch::channel(None);
        state
            .downloads
            .insert(key.clone(), Download(download.clone()));
        let cache = inner.clone();
        let manifest = manifest.clone();
        inner.spawn(async move {
            if let Err(error) = cache.download(&partition, &manifest, offset).await {
                error_sender.send_replace(Some(error));
                // Until the entry is removed, readers get this error instead of starting another
                // download.
                env::clock::sleep(RETRY_BACKOFF).await;
            }
            cache.state.lock().downloads.remove(&key);
        });
        Err(CacheMiss::Pending(Download(download)))
    }

    /// Marks the cached object that ends at `object_end` as read to its end, so that it can be
    /// evicted. `manifest` is the key of its partition's manifest.
    pub fn mark_read_to_end(&self, manifest: &str, object_end: Offset) {
        let Some(inner) = &self.0 else { return };
        let mut state = inner.state.lock();
        let key: CacheKey = (RemotePartition::prefix_of(manifest).into(), object_end);
        if let Some(slot) = state.slots.get_mut(&key) {
            slot.is_read_to_end = true;
        }
    }

    /// Finds the first record in tiered storage among `offsets` whose timestamp is at least
    /// `timestamp`, as for `ListOffsets`. `manifest` is the key of the manifest that lists the
    /// partition's objects. Waits for the downloads that it needs.
    #[env::boxed]
    pub async fn offset_for_timestamp(
        &self,
        manifest: &Arc<str>,
        offsets: Range<Offset>,
        timestamp: Timestamp,
    ) -> Result<Option<TimestampAndOffset>, BucketError> {
        let partition = self.partition(RemotePartition::prefix_of(manifest))?;
        let mut from = offsets.start;
        loop {
            from = match next_search_offset(&partition, manifest, from..offsets.end, timestamp)
                .await
            {
                Ok(Some(next)) => next,
                Ok(None) => return Ok(None),
                Err(error) => {
                    let offsets = from..from.next();
                    let inner = self.inner()?;
                    let error = inner
                        .record_read_failure(
                            &partition,
                            manifest,
                            error,
                            offsets,
                            MissingPart::Manifest,
                        )
                        .await;
                    return Err(error);
                }
            };

            // The empty range turns off read-ahead.
            match self.get_or_download(manifest, from..from) {
                Err(CacheMiss::Pending(download)) => download.wait().await,
                Err(CacheMiss::Failed(error)) => return Err(error),
                Ok(object) => {
                    self.mark_read_to_end(manifest, object.offsets.end);
                    let end = object.offsets.end;
                    let search =
                        env::blocking(move || object.offset_for_timestamp(from, timestamp));
                    match search
                        .await
                        .map_err(|error| BucketError::Failed(error.to_string()))?
                    {
                        None => from = end,
                        timed_offset => return Ok(timed_offset),
                    }
                }
            }
        }
    }

    /// Calls `keep` with the last failed read of each partition and that partition's prefix.
    /// Forgets the failures for which it returns false.
    pub fn retain_read_failures(&self, mut keep: impl FnMut(&str, &mut ReadFailure) -> bool) {
        if let Some(inner) = &self.0 {
            inner
                .state
                .lock()
                .read_failures
                .retain(|prefix, loss| keep(prefix, loss));
        }
    }

    /// Evicts the cached objects that nobody has read for a while. Also forgets old failures of
    /// requests to the bucket, which may be temporary, but not those that found data missing.
    pub fn evict_expired(&self) {
        if let Some(inner) = &self.0 {
            let now = inner.env.clock.monotonic();
            inner.state.lock().read_failures.retain(|_, loss| {
                loss.missing != MissingPart::Response
                    || now.saturating_sub(loss.failed_at) < 2 * EXPIRES_AFTER
            });
            // A slot whose download is still running has to stay.
            inner.state.lock().slots.retain(|_, slot| {
                !slot.cell.initialized() || now.saturating_sub(slot.last_used) < EXPIRES_AFTER
            });
        }
    }
}

impl CacheInner {
    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let _entered = self.runtime.enter();
        env::spawn(task);
    }

    /// Downloads the tiered-storage object that contains `offset` into the cache, once there is
    /// enough memory. `manifest` is the key of the manifest that lists the partition's objects. A
    /// failure is recorded with the offsets that could not be read.
    async fn download(
        &self,
        partition: &RemotePartition,
        manifest: &Arc<str>,
        offset: Offset,
    ) -> Result<(), BucketError> {
        let (error, offsets, missing) =
            match first_entry_ending_after(partition, manifest, offset).await {
                Ok(None) => (
                    gap_error(partition, offset),
                    offset..offset.next(),
                    MissingPart::Entry,
                ),
                Ok(Some(entry)) if entry.first > offset.0 => (
                    gap_error(partition, offset),
                    offset..Offset(entry.first),
                    MissingPart::Entry,
                ),
                Ok(Some(entry)) => {
                    // The lock makes downloads wait for memory in order.
                    let admission = self.admission_lock.lock().await;
                    let cell = loop {
                        match self.try_reserve_slot(partition, &entry) {
                            Some(cell) => break cell,
                            None => env::clock::sleep(MEMORY_POLL_INTERVAL).await,
                        }
                    };

                    drop(admission);
                    match self.download_into(partition, &entry, &cell).await {
                        Ok(()) => return Ok(()),
                        Err(error) => (error, offset..Offset(entry.end), MissingPart::Object),
                    }
                }
                Err(error) => (error, offset..offset.next(), MissingPart::Manifest),
            };
        Err(self
            .record_read_failure(partition, manifest, error, offsets, missing)
            .await)
    }

    /// Records a failed read from tiered storage for its partition, and returns the error for the
    /// reader.
    ///
    /// A missing or damaged object counts as a failure of the whole bucket if the cluster's marker
    /// object, which always exists, cannot be read either. The bucket may then be the wrong one, or
    /// not mounted.
    async fn record_read_failure(
        &self,
        partition: &RemotePartition,
        manifest: &Arc<str>,
        error: BucketError,
        offsets: Range<Offset>,
        missing: MissingPart,
    ) -> BucketError {
        let error = match error {
            BucketError::Failed(_) => error,
            _ => match self
                .bucket
                .get(&cluster_marker_key(manifest), MARKER_BYTES_MAX)
                .await
            {
                Ok(_) => error,
                Err(request_error @ BucketError::Failed(_)) => request_error,
                Err(other) => BucketError::Failed(other.to_string()),
            },
        };

        let missing = if matches!(error, BucketError::Failed(_)) {
            MissingPart::Response
        } else {
            missing
        };
        let manifest = manifest.clone();
        let failed_at = self.env.clock.monotonic();
        let loss = ReadFailure {
            offsets,
            error: error.clone(),
            missing,
            manifest,
            failed_at,
        };
        self.state
            .lock()
            .read_failures
            .insert(partition.prefix.clone(), loss);
        // The leader rebuilds a lost manifest from the names of the objects, so the reader gets a
        // retriable error.
        if missing == MissingPart::Manifest {
            BucketError::Failed(error.to_string())
        } else {
            error
        }
    }

    /// Starts to download up to `count` tiered-storage objects that cover `offsets`. Stops early
    /// instead of waiting for free memory, or if another download is waiting for it.
    async fn read_ahead(
        self: Arc<CacheInner>,
        partition: RemotePartition,
        manifest: Arc<str>,
        mut offsets: Range<Offset>,
        count: usize,
    ) {
        for _ in 0..count {
            if offsets.is_empty() {
                return;
            }

            // A failure is ignored here, because the reader runs into it again.
            let Ok(Some(entry)) =
                first_entry_ending_after(&partition, &manifest, offsets.start).await
            else {
                return;
            };
            let Some(cell) = self
                .admission_lock
                .try_lock()
                .ok()
                .and_then(|_admission| self.try_reserve_slot(&partition, &entry))
            else {
                return;
            };

            offsets.start = Offset(entry.end);
            if !cell.initialized() {
                let cache = self.clone();
                let partition = partition.clone();
                self.spawn(
                    async move { drop(cache.download_into(&partition, &entry, &cell).await) },
                );
            }
        }
    }

    /// Reserves cache memory for the object of a manifest entry, and returns the cell to download
    /// it into. Evicts the least recently used objects that are idle or read to their end. Returns
    /// `None` if that does not free enough yet.
    fn try_reserve_slot(
        &self,
        partition: &RemotePartition,
        entry: &ManifestEntry,
    ) -> Option<ObjectCell> {
        let key = (partition.prefix.clone(), Offset(entry.end));
        let now = self.env.clock.monotonic();
        let mut state = self.state.lock();

        // A rebuilt manifest can give an earlier first offset to the object with this end.
        let covers_entry = |slot: &&Slot| {
            slot.cell
                .get()
                .is_none_or(|object| object.offsets.start.0 <= entry.first)
        };
        if let Some(slot) = state.slots.get(&key).filter(covers_entry) {
            return Some(slot.cell.clone());
        }

        // An empty cache takes any object, even one above the limit.
        while !state.slots.is_empty()
            && state.slots.values().map(|slot| slot.bytes).sum::<u64>() + entry.bytes
                > self.bytes_max
        {
            let is_evictable = |slot: &Slot| {
                slot.cell.initialized()
                    && (slot.is_read_to_end
                        || now.saturating_sub(slot.last_used) >= EVICTABLE_AFTER)
            };
            let evictable = state.slots.iter().filter(|(_, slot)| is_evictable(slot));
            let (oldest, _) = evictable.min_by_key(|(_, slot)| slot.last_used)?;
            let oldest = oldest.clone();
            state.slots.remove(&oldest);
        }

        let cell = ObjectCell::default();
        state.slots.insert(
            key,
            Slot {
                cell: cell.clone(),
                bytes: entry.bytes,
                last_used: now,
                has_been_read: false,
                is_read_to_end: false,
            },
        );
        Some(cell)
    }

    /// Downloads the object of a manifest entry into its cache `cell`, unless another task has done
    /// so. A failure frees the cache slot. A success clears the partition's recorded read failure,
    /// if that was about this object.
    async fn download_into(
        &self,
        partition: &RemotePartition,
        entry: &ManifestEntry,
        cell: &ObjectCell,
    ) -> Result<(), BucketError> {
        let result = cell
            .get_or_try_init(async || partition.get_object(entry).await.map(Arc::new))
            .await
            .map(drop);
        let key = (partition.prefix.clone(), Offset(entry.end));
        let mut state = self.state.lock();
        match state
            .slots
            .get_mut(&key)
            .filter(|slot| Arc::ptr_eq(&slot.cell, cell))
        {
            // Protects the object from eviction until the reader that waited for it has read it.
            Some(slot) if result.is_ok() => {
                slot.last_used = self.env.clock.monotonic();
                slot.is_read_to_end = false;
            }
            Some(_) => drop(state.slots.remove(&key)),
            // The slot was evicted or replaced meanwhile.
            None => {}
        }

        if result.is_ok()
            && state
                .read_failures
                .get(&partition.prefix)
                .is_some_and(|loss| (entry.first..entry.end).contains(&loss.offsets.start.0))
        {
            state.read_failures.remove(&partition.prefix);
        }
        result
    }
}

/// Returns the first entry of a partition's manifest that ends after `offset`. It begins after
/// `offset` if the manifest has a gap there.
async fn first_entry_ending_after(
    partition: &RemotePartition,
    manifest_key: &str,
    offset: Offset,
) -> Result<Option<ManifestEntry>, BucketError> {
    let manifest = partition.get_manifest(manifest_key).await?;
    partition.find_entry(&manifest, offset.0, i64::MIN).await
}

/// Returns the offset at which a search by timestamp continues in tiered storage: the start of the
/// first object with a record at or after `timestamp`. Returns `None` if `offsets` has no such
/// object.
///
/// If the manifest has a gap right before that object, or at the end of `offsets`, it returns an
/// offset in that gap, whose lost records may have matched. Earlier gaps are skipped.
async fn next_search_offset(
    partition: &RemotePartition,
    manifest_key: &str,
    offsets: Range<Offset>,
    timestamp: Timestamp,
) -> Result<Option<Offset>, BucketError> {
    let manifest = partition.get_manifest(manifest_key).await?;
    let matching = partition
        .find_entry(&manifest, offsets.start.0, timestamp.0)
        .await?;
    let next = matching
        .map_or(offsets.end, |entry| Offset(entry.first).min(offsets.end))
        .max(offsets.start);
    if next > offsets.start {
        let previous = partition
            .find_entry(&manifest, next.0 - 1, i64::MIN)
            .await?;
        let follows_gap = previous.is_none_or(|entry| entry.first >= next.0);
        if follows_gap {
            return Ok(Some(next - 1));
        }
    }
    Ok((next < offsets.end).then_some(next))
}

fn gap_error(partition: &RemotePartition, offset: Offset) -> BucketError {
    BucketError::Missing(format!(
        "the object for offset {offset} in {}",
        partition.prefix
    ))
}
