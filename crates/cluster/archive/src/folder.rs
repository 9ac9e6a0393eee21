//! The folder of one partition in a bucket: writes, finds, rebuilds and deletes what is in it.
//!
//! A crash can leave objects that no manifest lists. They are deleted once the log start offset has passed them.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use bucket::{Bucket, BucketError};
use bytes::Bytes;
use parking_lot::Mutex;
use records::LeaderEpoch;

use crate::chain;
use crate::manifest::{Entry, Manifest};
use crate::object::Object;
use crate::seal::{self, LIST};

/// The entries on a page, which then covers about a gigabyte.
const PAGE_ENTRIES: usize = if cfg!(test) { 3 } else { 256 };
/// How many manifests and pages are cached in memory. Each takes about 30 KB.
const LISTS_KEPT: usize = 128;
/// The size of a manifest that lists 500 TB of records.
const LIST_BYTES_MAX: u64 = 64 << 20;
/// Names in one answer of S3.
const LISTED_AT_ONCE: usize = 1_000;
const MANIFESTS: &str = "manifests";
const RECORDS: &str = "records";

/// The manifests and pages that were used last, the newest first.
pub(crate) type Lists = Mutex<VecDeque<(String, Arc<Manifest>)>>;

/// The largest marker object that is read. A marker is empty, but one that an operator has recreated need not be.
pub const MARKER_BYTES_MAX: u64 = 4_096;

/// The name of the empty object that marks a cluster's folder, from any name in that folder. Without it, a missing object
/// says nothing: this is another bucket, or a directory that is not mounted.
#[must_use]
pub fn marker_of(name: &str) -> String {
    format!("{}/walser", name.split('/').next().unwrap_or_default())
}

/// The objects of one partition. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Folder {
    pub(crate) bucket: Bucket,
    pub(crate) name: Arc<str>,
    pub(crate) lists: Arc<Lists>,
}

impl Folder {
    /// Creates a handle with its own cache of manifests.
    #[must_use]
    pub fn new(bucket: &Bucket, name: &str) -> Folder {
        Folder { bucket: bucket.clone(), name: name.into(), lists: Arc::default() }
    }

    /// The name of the folder that contains `manifest`.
    #[must_use]
    pub fn name_of(manifest: &str) -> &str {
        manifest.rsplitn(3, '/').last().unwrap_or_default()
    }

    /// The revision in the name of `manifest`.
    #[must_use]
    pub fn revision_of(manifest: &str) -> Option<u64> {
        number(manifest)
    }

    /// The whole name of an entry's object.
    #[must_use]
    pub fn path(&self, entry: &Entry) -> String {
        format!("{}/{RECORDS}/{}", self.name, entry.name)
    }

    /// Stores an object with batches, and reads it back.
    pub async fn put(&self, entry: &Entry, content: Bytes) -> Result<(), BucketError> {
        self.bucket.put_verified(&self.path(entry), content).await
    }

    /// Downloads and checks an object with batches.
    #[env::boxed]
    pub async fn object(&self, entry: &Entry) -> Result<Object, BucketError> {
        let name = self.path(entry);
        let entry = entry.clone();
        let stored = self.bucket.get(&name, entry.bytes).await?;
        let opening = env::blocking(move || Object::open(&name, &entry, &stored));
        opening.await.map_err(|error| BucketError::Failed(error.to_string()))?
    }

    /// Reads a manifest or a page by its whole name.
    #[env::boxed]
    pub async fn manifest(&self, name: &str) -> Result<Arc<Manifest>, BucketError> {
        let known = self
            .lists
            .lock()
            .iter()
            .find(|(cached, _)| cached == name)
            .map(|(_, list)| list.clone());
        let list = match known {
            Some(list) => list,
            None => {
                let content =
                    seal::open(name, &self.bucket.get(name, LIST_BYTES_MAX).await?, LIST)?;
                Arc::new(
                    postcard::from_bytes(&content)
                        .map_err(|_| BucketError::Damaged(name.to_owned()))?,
                )
            }
        };
        self.remember(name, list.clone());
        Ok(list)
    }

    /// Keeps a manifest in memory for a while, whether or not the bucket has it.
    pub fn remember(&self, name: &str, list: Arc<Manifest>) {
        let mut lists = self.lists.lock();
        lists.retain(|(cached, _)| cached != name);
        lists.truncate(LISTS_KEPT - 1);
        lists.push_front((name.to_owned(), list));
    }

    /// All objects of a manifest that end after `start`.
    #[env::boxed]
    pub async fn entries(
        &self,
        manifest: &Manifest,
        start: i64,
    ) -> Result<Vec<Entry>, BucketError> {
        let mut entries = Vec::new();
        for page in &manifest.pages {
            if page.end > start {
                entries.extend_from_slice(&self.manifest(&self.path(page)).await?.objects);
            }
        }
        entries.extend_from_slice(&manifest.objects);
        entries.retain(|it| it.end > start);
        Ok(entries)
    }

    /// The first object that ends after `from`, and has a record with at least this timestamp.
    #[env::boxed]
    pub async fn find(
        &self,
        manifest: &Manifest,
        from: i64,
        since: i64,
    ) -> Result<Option<Entry>, BucketError> {
        let fits = |it: &&Entry| it.end > from && it.max_timestamp >= since;
        for page in manifest.pages.iter().filter(fits) {
            if let Some(entry) = self.manifest(&self.path(page)).await?.objects.iter().find(fits) {
                return Ok(Some(entry.clone()));
            }
        }
        Ok(manifest.objects.iter().find(fits).cloned())
    }

    /// The size of the objects that end after `start`.
    #[env::boxed]
    pub async fn size_from(&self, manifest: &Manifest, start: i64) -> Result<u64, BucketError> {
        let size = |list: &[Entry]| {
            list.iter().filter(|it| it.end > start).map(|it| it.bytes).fold(0, u64::saturating_add)
        };
        let whole = size(&manifest.pages).saturating_add(size(&manifest.objects));
        match manifest.pages.iter().find(|it| it.first < start && start < it.end) {
            Some(page) => {
                let rest = size(&self.manifest(&self.path(page)).await?.objects);
                Ok(whole.saturating_sub(page.bytes).saturating_add(rest))
            }
            None => Ok(whole),
        }
    }

    /// Moves older entries to pages, and stores those.
    #[env::boxed]
    pub async fn put_pages(&self, manifest: &mut Manifest) -> Result<(), BucketError> {
        while let Some(objects @ [first, .., last]) = manifest.objects.get(..PAGE_ENTRIES) {
            let page = Manifest { pages: Vec::new(), objects: objects.to_vec() };
            let (content, crc) = encode(&page)?;
            let bytes = objects.iter().map(|it| it.bytes).sum();
            let entry = Entry {
                first: first.first,
                bytes,
                max_timestamp: page.max_timestamp(),
                ..last.clone()
            }
            .named(LeaderEpoch::ZERO, &crc, Entry::OF_PAGE);
            self.put(&entry, content).await?;
            manifest.objects.drain(..PAGE_ENTRIES);
            manifest.pages.push(entry);
        }
        Ok(())
    }

    /// Stores a manifest with its new pages, and returns its whole name.
    #[env::boxed]
    pub async fn put_manifest(
        &self,
        manifest: &mut Manifest,
        revision: u64,
    ) -> Result<String, BucketError> {
        self.put_pages(manifest).await?;
        let (content, crc) = encode(manifest)?;
        let name = format!("{}/{MANIFESTS}/{revision:020}-{crc}.manifest", self.name);
        self.bucket.put_verified(&name, content).await.map(|()| name)
    }

    /// Lists the readable manifests whose revision is at least `revision`. Returns the name and the revision of each, and the leader
    /// epoch in the name of its last object.
    #[env::boxed]
    pub async fn newest_from(&self, revision: u64) -> Result<Vec<(String, u64, i32)>, BucketError> {
        let names = self.bucket.list(&format!("{}/{MANIFESTS}", self.name), usize::MAX).await?;
        let mut found = Vec::new();
        for (name, its_revision) in
            names.iter().filter_map(|name| Some((name, number(name).filter(|it| *it >= revision)?)))
        {
            let reading = async {
                let manifest = self.manifest(name).await?;
                self.find(
                    &manifest,
                    manifest.entries().next_back().map_or(0, |it| it.end - 1),
                    i64::MIN,
                )
                .await
            };
            match reading.await {
                Ok(last) => found.extend(
                    last.and_then(|it| Entry::parse(&it.name, 0))
                        .map(|(_, epoch)| (name.clone(), its_revision, epoch)),
                ),
                Err(BucketError::Missing(_) | BucketError::Damaged(_)) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(found)
    }

    /// The names of the objects and pages in the bucket.
    pub async fn names(&self) -> Result<Vec<String>, BucketError> {
        let names = self.bucket.list(&format!("{}/{RECORDS}", self.name), usize::MAX).await?;
        Ok(names.iter().map(|it| last_part(it).to_owned()).collect())
    }

    /// The objects with batches that the bucket has, each with the epoch in its name.
    pub async fn objects(&self, now_ms: i64) -> Result<Vec<(Entry, i32)>, BucketError> {
        Ok(self.names().await?.iter().filter_map(|it| Entry::parse(it, now_ms)).collect())
    }

    /// The whole name of the manifest with the highest revision, if that is above `revision`.
    pub async fn manifest_after(&self, revision: u64) -> Result<Option<String>, BucketError> {
        let names = self.bucket.list(&format!("{}/{MANIFESTS}", self.name), usize::MAX).await?;
        Ok(names
            .into_iter()
            .filter(|it| it.ends_with(".manifest") && number(it) > Some(revision))
            .max())
    }

    /// Reconstructs a lost manifest from a chain of contiguous objects that covers `offsets` and has a total size of `bytes`. Unlike
    /// [`Folder::rebuild`], this skips the objects of another history, such as those of a clone.
    #[env::boxed]
    pub async fn retrace(
        &self,
        offsets: Range<i64>,
        bytes: u64,
        now_ms: i64,
    ) -> Result<Option<Manifest>, BucketError> {
        let mut found = self.objects(now_ms).await?;
        found.sort_by_key(|(entry, epoch)| (entry.end, *epoch));

        let found = Vec::from_iter(found.into_iter().map(|(entry, _)| entry));
        let objects = chain::find(&found, offsets, bytes);
        Ok(objects.map(|objects| Manifest { pages: Vec::new(), objects }))
    }

    /// Rebuilds a manifest from the names of the objects. Offsets that no object covers remain a hole in it.
    #[env::boxed]
    pub async fn rebuild(&self, offsets: Range<i64>, now_ms: i64) -> Result<Manifest, BucketError> {
        let mut found = self.objects(now_ms).await?;
        found.sort_unstable_by_key(|(it, _)| it.first);

        let mut later = found.into_iter().peekable();
        let mut covering = Vec::new();
        let mut manifest = Manifest::default();
        let mut at = offsets.start;
        while at < offsets.end {
            covering.extend(std::iter::from_fn(|| later.next_if(|(it, _)| it.first <= at)));
            covering.retain(|(it, _)| it.end > at);
            let mut end = later.peek().map_or(offsets.end, |(it, _)| it.first.min(offsets.end));

            // The newest epoch wins: an earlier leader may have uploaded records that an unclean election has discarded.
            if let Some((entry, _)) = covering.iter().max_by_key(|(it, epoch)| (*epoch, it.end)) {
                end = end.min(entry.end);
                match manifest.objects.last_mut().filter(|it| it.name == entry.name) {
                    Some(last) => last.end = end,
                    None => manifest.objects.push(Entry { first: at, end, ..entry.clone() }),
                }
            }
            at = end;
        }
        Ok(manifest)
    }

    /// Deletes the objects and pages that end at or before `start`.
    pub async fn delete_below(&self, start: i64) -> Result<(), BucketError> {
        self.delete_first(RECORDS, start.unsigned_abs().saturating_add(1)).await
    }

    /// Deletes the manifests before a revision.
    pub async fn delete_before(&self, revision: u64) -> Result<(), BucketError> {
        self.delete_first(MANIFESTS, revision).await
    }

    /// Deletes the objects in the subfolder `part` whose names begin with a number below `bound`.
    #[env::boxed]
    async fn delete_first(&self, part: &str, bound: u64) -> Result<(), BucketError> {
        let mut before = Vec::new();
        loop {
            let mut names =
                self.bucket.list(&format!("{}/{part}", self.name), LISTED_AT_ONCE).await?;
            names.retain(|name| number(name).is_some_and(|it| it < bound));
            if names == before {
                return Ok(());
            }

            self.bucket.delete(&names).await?;
            if names.len() < LISTED_AT_ONCE / 2 {
                return Ok(());
            }
            before = names;
        }
    }
}

/// The number with which the name of an object or a manifest begins.
fn number(name: &str) -> Option<u64> {
    last_part(name).split('-').next()?.parse().ok()
}

fn last_part(name: &str) -> &str {
    name.rsplit('/').next().unwrap_or(name)
}

fn encode(list: &Manifest) -> Result<(Bytes, String), BucketError> {
    let content =
        postcard::to_stdvec(list).map_err(|error| BucketError::Failed(error.to_string()))?;
    Ok(seal::seal(content, LIST))
}
