//! Downloads objects for readers, and keeps them in a bounded memory.
//!
//! No thread waits for the bucket. A read that misses starts a download and returns a handle to it. The download outlives the read, and
//! all readers of an object share it. An object can be evicted once it was read to its end, or is idle. Until one can, further
//! downloads queue up, so many readers cannot evict each other's objects unread.
//!
//! `state` is held for look-ups, and never across an `await`.

use std::collections::{BTreeMap, HashMap};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bucket::{Bucket, BucketError};
use env::Env;
use log::TimedOffset;
use parking_lot::Mutex;
use records::{Offset, Timestamp};
use tokio::runtime::Handle;
use tokio::sync::{OnceCell, watch};

use crate::folder::{Folder, Lists, MARKER_BYTES_MAX, marker_of};
use crate::manifest::Entry;
use crate::object::Object;

/// How many objects are downloaded ahead of a sequential reader, which comes from the previous object. Other readers get one.
const READ_AHEAD_OBJECTS: usize = 4;
/// An object that nobody has used for this long can be evicted to make room.
const IDLE: Duration = Duration::from_secs(3);
/// An object that nobody has used for this long is evicted even if there is room.
const EXPIRES_AFTER: Duration = Duration::from_secs(30);
/// How long readers get the error of a failed download, before one of them tries again.
const FAILURE_LASTS: Duration = Duration::from_millis(500);
/// How often the first queued download checks for free memory.
const ROOM_CHECK: Duration = Duration::from_millis(5);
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
    pub async fn ended(mut self) {
        let _ = self.0.wait_for(Option::is_some).await;
    }
}

/// What was missing when a read from the bucket failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MissingPart {
    /// A usable answer: the request to the bucket failed.
    Answer,
    /// A manifest or a page.
    List,
    /// The entry for the offset: a rebuilt manifest has a hole there.
    Entry,
    /// An object with records.
    Object,
}

/// Records that a reader has asked for, and the bucket has not given.
#[derive(Clone, Debug)]
pub struct Loss {
    /// The offsets, as far as they are known.
    pub offsets: Range<Offset>,
    /// What the bucket has answered.
    pub error: BucketError,
    /// What is missing.
    pub lack: MissingPart,
    /// The manifest that the reader has used.
    pub manifest: Arc<str>,
    /// When the read failed, on the monotonic clock.
    seen: Duration,
}

/// The downloads of one node. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Cache(Option<Arc<Shared>>);

#[derive(Debug)]
struct Shared {
    env: Env,
    runtime: Handle,
    bucket: Bucket,
    bytes_max: u64,
    lists: Arc<Lists>,
    state: Mutex<State>,
    /// Downloads queue up on this lock for free memory.
    admission: tokio::sync::Mutex<()>,
}

/// A folder, and an offset in it.
type CacheKey = (Arc<str>, Offset);
type Cell = Arc<OnceCell<Arc<Object>>>;

#[derive(Debug, Default)]
struct State {
    /// The cached objects, by folder and end offset (exclusive).
    slots: BTreeMap<CacheKey, Slot>,
    downloads: HashMap<CacheKey, Download>,
    losses: BTreeMap<Arc<str>, Loss>,
}

#[derive(Debug)]
struct Slot {
    cell: Cell,
    bytes: u64,
    used: Duration,
    is_begun: bool,
    is_finished: bool,
}

impl Cache {
    /// Creates a cache of at most `bytes_max`. A node without a bucket uses `Cache::default` instead.
    #[must_use]
    pub fn new(env: &Env, bucket: Bucket, bytes_max: u64) -> Cache {
        Cache(Some(Arc::new(Shared {
            env: env.clone(),
            runtime: Handle::current(),
            bucket,
            bytes_max,
            lists: Default::default(),
            state: Default::default(),
            admission: Default::default(),
        })))
    }

    /// The bucket of this node.
    #[must_use]
    pub fn bucket(&self) -> Option<&Bucket> {
        self.0.as_ref().map(|it| &it.bucket)
    }

    fn shared(&self) -> Result<&Arc<Shared>, BucketError> {
        self.0
            .as_ref()
            .ok_or_else(|| BucketError::Failed("this node has no remote.storage.url".to_owned()))
    }

    /// Returns a handle to the folder `name`. All such handles share one cache of manifests.
    pub fn folder(&self, name: &str) -> Result<Folder, BucketError> {
        let shared = self.shared()?;
        Ok(Folder { bucket: shared.bucket.clone(), name: name.into(), lists: shared.lists.clone() })
    }

    /// Returns the cached object that contains `offsets.start`, or starts its download. The first read of an object also starts to
    /// download the following objects, up to `offsets.end`.
    pub fn object(
        &self,
        manifest: &Arc<str>,
        offsets: Range<Offset>,
    ) -> Result<Arc<Object>, CacheMiss> {
        let shared = self.shared().map_err(CacheMiss::Failed)?;
        let folder = self.folder(Folder::name_of(manifest)).map_err(CacheMiss::Failed)?;
        let offset = offsets.start;
        let mut state = shared.state.lock();
        let next = state
            .slots
            .range_mut((folder.name.clone(), offset.next())..)
            .next()
            .filter(|((name, _), _)| *name == folder.name);

        if let Some((_, slot)) = next
            && let Some(object) = slot.cell.get().filter(|it| it.offsets.start <= offset).cloned()
        {
            slot.used = shared.env.clock.monotonic();
            if !std::mem::replace(&mut slot.is_begun, true) {
                let is_sequential =
                    state.slots.contains_key(&(folder.name.clone(), object.offsets.start));
                let ahead = shared.clone().read_ahead(
                    folder,
                    manifest.clone(),
                    object.offsets.end..offsets.end,
                    if is_sequential { READ_AHEAD_OBJECTS } else { 1 },
                );
                shared.spawn(ahead);
            }
            return Ok(object);
        }

        let key = (folder.name.clone(), offset);
        if let Some(download) = state.downloads.get(&key) {
            return Err(download
                .0
                .borrow()
                .clone()
                .map_or_else(|| CacheMiss::Pending(download.clone()), CacheMiss::Failed));
        }

        if state.downloads.len() >= DOWNLOADS_MAX {
            return Err(CacheMiss::Failed(BucketError::Failed(
                "too many readers wait for it".to_owned(),
            )));
        }

        let (failure, download) = watch::channel(None);
        state.downloads.insert(key.clone(), Download(download.clone()));
        let task = shared.clone();
        let manifest = manifest.clone();
        shared.spawn(async move {
            if let Err(error) = task.download(&folder, &manifest, offset).await {
                failure.send_replace(Some(error));
                env::clock::sleep(FAILURE_LASTS).await;
            }
            task.state.lock().downloads.remove(&key);
        });
        Err(CacheMiss::Pending(Download(download)))
    }

    /// Marks an object as read to its end, so that it can be evicted.
    pub fn finish(&self, manifest: &str, object: &Object) {
        let Some(shared) = &self.0 else { return };
        let mut state = shared.state.lock();
        let key: CacheKey = (Folder::name_of(manifest).into(), object.offsets.end);
        if let Some(slot) = state.slots.get_mut(&key) {
            slot.is_finished = true;
        }
    }

    /// The first record among these offsets with at least this timestamp.
    #[env::boxed]
    pub async fn first_since(
        &self,
        manifest: &Arc<str>,
        offsets: Range<Offset>,
        time: Timestamp,
    ) -> Result<Option<TimedOffset>, BucketError> {
        let folder = self.folder(Folder::name_of(manifest))?;
        let mut from = offsets.start;
        loop {
            from = match next_since(&folder, manifest, from..offsets.end, time).await {
                Ok(Some(next)) => next,
                Ok(None) => return Ok(None),
                Err(error) => {
                    let offsets = from..from.next();
                    let shared = self.shared()?;
                    let error = shared
                        .note_loss(&folder, manifest, error, offsets, MissingPart::List)
                        .await;
                    return Err(error);
                }
            };

            match self.object(manifest, from..from) {
                Err(CacheMiss::Pending(download)) => download.ended().await,
                Err(CacheMiss::Failed(error)) => return Err(error),
                Ok(object) => {
                    self.finish(manifest, &object);
                    let end = object.offsets.end;
                    let searching = env::blocking(move || object.first_since(from, time));
                    match searching.await.map_err(|error| BucketError::Failed(error.to_string()))? {
                        None => from = end,
                        found => return Ok(found),
                    }
                }
            }
        }
    }

    /// Calls `keeps` with each loss and its folder, and forgets those for which it returns false.
    pub fn review_losses(&self, mut keeps: impl FnMut(&str, &mut Loss) -> bool) {
        if let Some(shared) = &self.0 {
            shared.state.lock().losses.retain(|folder, loss| keeps(folder, loss));
        }
    }

    /// Frees the memory of objects that nobody reads, and forgets failures that no reader meets any more.
    pub fn forget_unused(&self) {
        if let Some(shared) = &self.0 {
            let now = shared.env.clock.monotonic();
            shared.state.lock().losses.retain(|_, it| {
                it.lack != MissingPart::Answer || now.saturating_sub(it.seen) < 2 * EXPIRES_AFTER
            });
            shared.state.lock().slots.retain(|_, it| {
                !it.cell.initialized() || now.saturating_sub(it.used) < EXPIRES_AFTER
            });
        }
    }
}

impl Shared {
    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let _entered = self.runtime.enter();
        env::spawn(task);
    }

    /// Downloads the object that contains `offset` into the cache, once there is room. Records a failure as a [`Loss`].
    async fn download(
        &self,
        folder: &Folder,
        manifest: &Arc<str>,
        offset: Offset,
    ) -> Result<(), BucketError> {
        let (error, offsets, lack) = match entry_at(folder, manifest, offset).await {
            Ok(None) => (hole(folder, offset), offset..offset.next(), MissingPart::Entry),
            Ok(Some(entry)) if entry.first > offset.0 => {
                (hole(folder, offset), offset..Offset(entry.first), MissingPart::Entry)
            }
            Ok(Some(entry)) => {
                let admission = self.admission.lock().await;
                let cell = loop {
                    match self.admit(folder, &entry) {
                        Some(cell) => break cell,
                        None => env::clock::sleep(ROOM_CHECK).await,
                    }
                };

                drop(admission);
                match self.fill(folder, &entry, &cell).await {
                    Ok(()) => return Ok(()),
                    Err(error) => (error, offset..Offset(entry.end), MissingPart::Object),
                }
            }
            Err(error) => (error, offset..offset.next(), MissingPart::List),
        };
        Err(self.note_loss(folder, manifest, error, offsets, lack).await)
    }

    /// Records a failed read as the folder's [`Loss`], and returns the error for the reader. A missing or damaged object counts as a
    /// failure of the whole bucket if the cluster's marker object cannot be read either.
    async fn note_loss(
        &self,
        folder: &Folder,
        manifest: &Arc<str>,
        error: BucketError,
        offsets: Range<Offset>,
        lack: MissingPart,
    ) -> BucketError {
        let error = match error {
            BucketError::Failed(_) => error,
            _ => match self.bucket.get(&marker_of(manifest), MARKER_BYTES_MAX).await {
                Ok(_) => error,
                Err(failed @ BucketError::Failed(_)) => failed,
                Err(other) => BucketError::Failed(other.to_string()),
            },
        };

        let lack = if matches!(error, BucketError::Failed(_)) { MissingPart::Answer } else { lack };
        let manifest = manifest.clone();
        let seen = self.env.clock.monotonic();
        let loss = Loss { offsets, error: error.clone(), lack, manifest, seen };
        self.state.lock().losses.insert(folder.name.clone(), loss);
        // The leader rebuilds a lost manifest from the names of the objects, so the reader only has to wait.
        if lack == MissingPart::List { BucketError::Failed(error.to_string()) } else { error }
    }

    /// Starts to download up to `count` objects that cover `offsets`. Stops early instead of waiting for free memory.
    async fn read_ahead(
        self: Arc<Shared>,
        folder: Folder,
        manifest: Arc<str>,
        mut offsets: Range<Offset>,
        count: usize,
    ) {
        for _ in 0..count {
            if offsets.is_empty() {
                return;
            }

            // A failure is ignored here, because the reader runs into it again.
            let Ok(Some(entry)) = entry_at(&folder, &manifest, offsets.start).await else { return };
            let Some(cell) =
                self.admission.try_lock().ok().and_then(|_admission| self.admit(&folder, &entry))
            else {
                return;
            };

            offsets.start = Offset(entry.end);
            if !cell.initialized() {
                let task = self.clone();
                let folder = folder.clone();
                self.spawn(async move { drop(task.fill(&folder, &entry, &cell).await) });
            }
        }
    }

    /// Returns the cache cell for an object, and evicts finished or idle objects to make room for it. `None` if there is no room yet.
    fn admit(&self, folder: &Folder, entry: &Entry) -> Option<Cell> {
        let key = (folder.name.clone(), Offset(entry.end));
        let now = self.env.clock.monotonic();
        let mut state = self.state.lock();

        // A rebuilt manifest can give an earlier first offset to the object with this end.
        let is_same = |slot: &&Slot| {
            slot.cell.get().is_none_or(|object| object.offsets.start.0 <= entry.first)
        };
        if let Some(slot) = state.slots.get(&key).filter(is_same) {
            return Some(slot.cell.clone());
        }

        while !state.slots.is_empty()
            && state.slots.values().map(|it| it.bytes).sum::<u64>() + entry.bytes > self.bytes_max
        {
            let is_evictable = |it: &Slot| {
                it.cell.initialized() && (it.is_finished || now.saturating_sub(it.used) >= IDLE)
            };
            let oldest = state
                .slots
                .iter()
                .filter(|(_, it)| is_evictable(it))
                .min_by_key(|(_, it)| it.used)?
                .0
                .clone();
            state.slots.remove(&oldest);
        }

        let cell = Cell::default();
        state.slots.insert(
            key,
            Slot {
                cell: cell.clone(),
                bytes: entry.bytes,
                used: now,
                is_begun: false,
                is_finished: false,
            },
        );
        Some(cell)
    }

    /// Downloads an object into `cell`, unless another task has done so. A failure frees the slot, and a success clears the object's
    /// loss.
    async fn fill(&self, folder: &Folder, entry: &Entry, cell: &Cell) -> Result<(), BucketError> {
        let outcome =
            cell.get_or_try_init(async || folder.object(entry).await.map(Arc::new)).await.map(drop);
        let key = (folder.name.clone(), Offset(entry.end));
        let mut state = self.state.lock();
        match state.slots.get_mut(&key).filter(|it| Arc::ptr_eq(&it.cell, cell)) {
            // Protects the object from eviction until the reader that waited for it has read it.
            Some(slot) if outcome.is_ok() => {
                slot.used = self.env.clock.monotonic();
                slot.is_finished = false;
            }
            Some(_) => drop(state.slots.remove(&key)),
            None => {}
        }

        if outcome.is_ok()
            && state
                .losses
                .get(&folder.name)
                .is_some_and(|it| (entry.first..entry.end).contains(&it.offsets.start.0))
        {
            state.losses.remove(&folder.name);
        }
        outcome
    }
}

/// The first entry that ends after an offset.
async fn entry_at(
    folder: &Folder,
    manifest: &str,
    offset: Offset,
) -> Result<Option<Entry>, BucketError> {
    let list = folder.manifest(manifest).await?;
    folder.find(&list, offset.0, i64::MIN).await
}

/// The offset at which a search by timestamp continues: the start of the first object with a record at or after `time`. If the manifest
/// has a hole right before that object, or at the end of `offsets`, it is an offset in that hole. Earlier holes are skipped.
async fn next_since(
    folder: &Folder,
    manifest: &str,
    offsets: Range<Offset>,
    time: Timestamp,
) -> Result<Option<Offset>, BucketError> {
    let list = folder.manifest(manifest).await?;
    let late = folder.find(&list, offsets.start.0, time.0).await?;
    let next = late.map_or(offsets.end, |it| Offset(it.first).min(offsets.end)).max(offsets.start);
    if next > offsets.start
        && folder.find(&list, next.0 - 1, i64::MIN).await?.is_none_or(|it| it.first >= next.0)
    {
        return Ok(Some(next - 1));
    }
    Ok((next < offsets.end).then_some(next))
}

fn hole(folder: &Folder, offset: Offset) -> BucketError {
    BucketError::Missing(format!("the object for offset {offset} in {}", folder.name))
}
