//! Downloads objects for readers, and keeps them in a bounded memory.
//!
//! No thread waits for the bucket. A read that misses starts a download and returns a handle to it. The download outlives
//! the read, and all readers of an object share it. An object gives way once it was read to its end, or is idle. Until one
//! does, further downloads wait in line, so many readers cannot evict each other's objects unread.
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

/// Objects that are downloaded ahead of a reader that has come from the object before. Any other gets one.
const AHEAD: usize = 4;
/// An object that nobody has used for so long gives way to others.
const IDLE: Duration = Duration::from_secs(3);
/// After so long it goes in any case.
const FORGOTTEN: Duration = Duration::from_secs(30);
/// Readers get a failure for so long, before one of them tries again.
const FAILURE_LASTS: Duration = Duration::from_millis(500);
/// How often the first download in line looks for room.
const ROOM_CHECK: Duration = Duration::from_millis(5);
/// Downloads that run or wait. A client can ask for any number of offsets.
const DOWNLOADS_MAX: usize = 1_024;

/// Why an object is not at hand.
#[derive(Clone, Debug)]
pub enum Miss {
    /// It is on its way.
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

/// What a reader has not found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lack {
    /// The bucket fails.
    Answer,
    /// A manifest or a page.
    List,
    /// A rebuilt manifest has a hole.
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
    pub lack: Lack,
    /// The manifest that the reader has used.
    pub manifest: Arc<str>,
    /// The monotonic time.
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
    /// The line for room.
    turn: tokio::sync::Mutex<()>,
}

/// A folder, and an offset in it.
type Place = (Arc<str>, Offset);
type Cell = Arc<OnceCell<Arc<Object>>>;

#[derive(Debug, Default)]
struct State {
    /// By the offset after the object.
    slots: BTreeMap<Place, Slot>,
    downloads: HashMap<Place, Download>,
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
    /// The default is for a node without a bucket.
    #[must_use]
    pub fn new(env: &Env, bucket: Bucket, bytes_max: u64) -> Cache {
        Cache(Some(Arc::new(Shared {
            env: env.clone(),
            runtime: Handle::current(),
            bucket,
            bytes_max,
            lists: Default::default(),
            state: Default::default(),
            turn: Default::default(),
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

    /// A folder that shares the manifests in memory.
    pub fn folder(&self, name: &str) -> Result<Folder, BucketError> {
        let shared = self.shared()?;
        Ok(Folder { bucket: shared.bucket.clone(), name: name.into(), lists: shared.lists.clone() })
    }

    /// The object with the first of these offsets. It downloads ahead up to their end.
    pub fn object(&self, manifest: &Arc<str>, offsets: Range<Offset>) -> Result<Arc<Object>, Miss> {
        let shared = self.shared().map_err(Miss::Failed)?;
        let folder = self.folder(Folder::name_of(manifest)).map_err(Miss::Failed)?;
        let offset = offsets.start;
        let mut state = shared.state.lock();
        let next = state
            .slots
            .range_mut((folder.name.clone(), offset.next())..)
            .next()
            .filter(|(place, _)| place.0 == folder.name);

        if let Some((_, slot)) = next
            && let Some(object) = slot.cell.get().filter(|it| it.offsets.start <= offset).cloned()
        {
            slot.used = shared.env.clock.monotonic();
            if !std::mem::replace(&mut slot.is_begun, true) {
                let follows =
                    state.slots.contains_key(&(folder.name.clone(), object.offsets.start));
                let ahead = shared.clone().read_ahead(
                    folder,
                    manifest.clone(),
                    object.offsets.end..offsets.end,
                    if follows { AHEAD } else { 1 },
                );
                shared.spawn(ahead);
            }
            return Ok(object);
        }

        let place = (folder.name.clone(), offset);
        if let Some(download) = state.downloads.get(&place) {
            return Err(download
                .0
                .borrow()
                .clone()
                .map_or_else(|| Miss::Pending(download.clone()), Miss::Failed));
        }

        if state.downloads.len() >= DOWNLOADS_MAX {
            return Err(Miss::Failed(BucketError::Failed(
                "too many readers wait for it".to_owned(),
            )));
        }

        let (failure, download) = watch::channel(None);
        state.downloads.insert(place.clone(), Download(download.clone()));
        let task = shared.clone();
        let manifest = manifest.clone();
        shared.spawn(async move {
            if let Err(error) = task.download(&folder, &manifest, offset).await {
                failure.send_replace(Some(error));
                env::clock::sleep(FAILURE_LASTS).await;
            }
            task.state.lock().downloads.remove(&place);
        });
        Err(Miss::Pending(Download(download)))
    }

    /// Notes that a reader has all of an object.
    pub fn finish(&self, manifest: &str, object: &Object) {
        let mut state = self.0.as_ref().map(|it| it.state.lock());
        if let Some(slot) = state.as_mut().and_then(|it| {
            it.slots.get_mut(&(Folder::name_of(manifest).into(), object.offsets.end))
        }) {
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
                    let lack = (error, from..from.next(), Lack::List);
                    return Err(self.shared()?.note(&folder, manifest, lack).await);
                }
            };
            match self.object(manifest, from..from) {
                Err(Miss::Pending(download)) => download.ended().await,
                Err(Miss::Failed(error)) => return Err(error),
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
        self.0
            .iter()
            .for_each(|it| it.state.lock().losses.retain(|folder, loss| keeps(folder, loss)));
    }

    /// Frees the memory of objects that nobody reads, and forgets failures that no reader meets any more.
    pub fn forget_unused(&self) {
        if let Some(shared) = &self.0 {
            let now = shared.env.clock.monotonic();
            shared.state.lock().losses.retain(|_, it| {
                it.lack != Lack::Answer || now.saturating_sub(it.seen) < 2 * FORGOTTEN
            });
            shared
                .state
                .lock()
                .slots
                .retain(|_, it| !it.cell.initialized() || now.saturating_sub(it.used) < FORGOTTEN);
        }
    }
}

impl Shared {
    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let _entered = self.runtime.enter();
        env::spawn(task);
    }

    async fn download(
        &self,
        folder: &Folder,
        manifest: &Arc<str>,
        offset: Offset,
    ) -> Result<(), BucketError> {
        let lack = match entry_at(folder, manifest, offset).await {
            Ok(None) => (hole(folder, offset), offset..offset.next(), Lack::Entry),
            Ok(Some(entry)) if entry.first > offset.0 => {
                (hole(folder, offset), offset..Offset(entry.first), Lack::Entry)
            }
            Ok(Some(entry)) => {
                let turn = self.turn.lock().await;
                let cell = loop {
                    match self.admit(folder, &entry) {
                        Some(cell) => break cell,
                        None => env::clock::sleep(ROOM_CHECK).await,
                    }
                };

                drop(turn);
                match self.fill(folder, &entry, &cell).await {
                    Ok(()) => return Ok(()),
                    Err(error) => (error, offset..Offset(entry.end), Lack::Object),
                }
            }
            Err(error) => (error, offset..offset.next(), Lack::List),
        };
        Err(self.note(folder, manifest, lack).await)
    }

    /// Records a loss, and returns the error for its reader.
    async fn note(
        &self,
        folder: &Folder,
        manifest: &Arc<str>,
        (error, offsets, lack): (BucketError, Range<Offset>, Lack),
    ) -> BucketError {
        let error = match error {
            BucketError::Failed(_) => error,
            _ => match self.bucket.get(&marker_of(manifest), MARKER_BYTES_MAX).await {
                Ok(_) => error,
                Err(failed @ BucketError::Failed(_)) => failed,
                Err(other) => BucketError::Failed(other.to_string()),
            },
        };

        let lack = if matches!(error, BucketError::Failed(_)) { Lack::Answer } else { lack };
        let manifest = manifest.clone();
        let seen = self.env.clock.monotonic();
        let loss = Loss { offsets, error: error.clone(), lack, manifest, seen };
        self.state.lock().losses.insert(folder.name.clone(), loss);
        // The leader makes a new list from the names of the objects, so the reader only has to wait.
        if lack == Lack::List { BucketError::Failed(error.to_string()) } else { error }
    }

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

            // The reader meets any failure again.
            let Ok(Some(entry)) = entry_at(&folder, &manifest, offsets.start).await else { return };
            let Some(cell) =
                self.turn.try_lock().ok().and_then(|_turn| self.admit(&folder, &entry))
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

    /// The place for an object, if there is room for it.
    fn admit(&self, folder: &Folder, entry: &Entry) -> Option<Cell> {
        let place = (folder.name.clone(), Offset(entry.end));
        let now = self.env.clock.monotonic();
        let mut state = self.state.lock();

        // A rebuilt manifest can give an earlier first offset to the object with this end.
        let is_same = |it: &&Slot| it.cell.get().is_none_or(|it| it.offsets.start.0 <= entry.first);
        if let Some(slot) = state.slots.get(&place).filter(is_same) {
            return Some(slot.cell.clone());
        }

        while !state.slots.is_empty()
            && state.slots.values().map(|it| it.bytes).sum::<u64>() + entry.bytes > self.bytes_max
        {
            let is_spare = |it: &Slot| {
                it.cell.initialized() && (it.is_finished || now.saturating_sub(it.used) >= IDLE)
            };
            let oldest = state
                .slots
                .iter()
                .filter(|(_, it)| is_spare(it))
                .min_by_key(|(_, it)| it.used)?
                .0
                .clone();
            state.slots.remove(&oldest);
        }

        let cell = Cell::default();
        state.slots.insert(
            place,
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

    async fn fill(&self, folder: &Folder, entry: &Entry, cell: &Cell) -> Result<(), BucketError> {
        let outcome =
            cell.get_or_try_init(async || folder.object(entry).await.map(Arc::new)).await.map(drop);
        let place = (folder.name.clone(), Offset(entry.end));
        let mut state = self.state.lock();
        match state.slots.get_mut(&place).filter(|it| Arc::ptr_eq(&it.cell, cell)) {
            // The reader that has waited for it gets its turn.
            Some(slot) if outcome.is_ok() => {
                slot.used = self.env.clock.monotonic();
                slot.is_finished = false;
            }
            Some(_) => drop(state.slots.remove(&place)),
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

/// Where a search by time goes on. That is in a hole if one lies right before the first late object, or at the end. It passes earlier holes.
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
