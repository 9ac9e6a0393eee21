//! The objects of one partition in a bucket, which share a prefix: writes, finds, rebuilds and
//! deletes them.
//!
//! A crash can leave objects that no manifest lists. They are deleted once the log start offset has
//! passed them.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use bucket::{Bucket, BucketError};
use bytes::Bytes;
use parking_lot::Mutex;
use records::LeaderEpoch;

use crate::chain;
use crate::manifest::{Manifest, ManifestEntry};
use crate::object::RemoteObject;
use crate::seal::{self, MANIFEST_KIND};

/// The entries on a page, which then covers about a gigabyte.
const PAGE_ENTRIES: usize = if cfg!(test) { 3 } else { 256 };
/// How many manifests and pages are cached in memory. Each takes about 30 KB.
const CACHED_MANIFESTS_MAX: usize = 128;
/// The size of a manifest that lists 500 TB of records.
const MANIFEST_BYTES_MAX: u64 = 64 << 20;
/// Keys in one list response of S3.
const LIST_PAGE_KEYS: usize = 1_000;
const MANIFESTS_DIR: &str = "manifests";
const RECORDS_DIR: &str = "records";

/// The manifests and pages that were used last, the newest first.
pub(crate) type ManifestCache = Mutex<VecDeque<(String, Arc<Manifest>)>>;

/// The largest marker object that is read. A marker is empty, but one that an operator has
/// recreated need not be.
pub const MARKER_BYTES_MAX: u64 = 4_096;

/// The key of the empty object that marks a cluster's prefix, from any key under that prefix.
/// Without it, a missing object says nothing: this is another bucket, or a directory that is not
/// mounted.
#[must_use]
pub fn cluster_marker_key(name: &str) -> String {
    format!("{}/walser", name.split('/').next().unwrap_or_default())
}

/// The objects of one partition. Cheap to clone.
#[derive(Clone, Debug)]
pub struct RemotePartition {
    pub(crate) bucket: Bucket,
    pub(crate) prefix: Arc<str>,
    pub(crate) manifests: Arc<ManifestCache>,
}

impl RemotePartition {
    /// Creates a handle with its own cache of manifests.
    #[must_use]
    pub fn new(bucket: &Bucket, prefix: &str) -> RemotePartition {
        RemotePartition {
            bucket: bucket.clone(),
            prefix: prefix.into(),
            manifests: Arc::default(),
        }
    }

    /// The prefix of the partition that the manifest with this key belongs to.
    #[must_use]
    pub fn prefix_of(manifest: &str) -> &str {
        manifest.rsplitn(3, '/').last().unwrap_or_default()
    }

    /// The revision in the name of `manifest`.
    #[must_use]
    pub fn revision_of(manifest: &str) -> Option<u64> {
        leading_number(manifest)
    }

    /// The full key of an entry's object.
    #[must_use]
    pub fn object_key(&self, entry: &ManifestEntry) -> String {
        format!("{}/{RECORDS_DIR}/{}", self.prefix, entry.name)
    }

    /// Stores an object with batches, and reads it back.
    pub async fn put_object(
        &self,
        entry: &ManifestEntry,
        content: Bytes,
    ) -> Result<(), BucketError> {
        self.bucket
            .put_verified(&self.object_key(entry), content)
            .await
    }

    /// Downloads the object with record batches that a manifest entry names, and verifies its
    /// checksum.
    #[env::boxed]
    pub async fn get_object(&self, entry: &ManifestEntry) -> Result<RemoteObject, BucketError> {
        let key = self.object_key(entry);
        let entry = entry.clone();
        let stored = self.bucket.get(&key, entry.bytes).await?;
        let parsing = env::blocking(move || RemoteObject::open(&key, &entry, &stored));
        parsing
            .await
            .map_err(|error| BucketError::Failed(error.to_string()))?
    }

    /// Reads a manifest, which lists a partition's objects in tiered storage, or one of its pages
    /// of older entries. Both never change, so they are cached by `key`.
    #[env::boxed]
    pub async fn get_manifest(&self, key: &str) -> Result<Arc<Manifest>, BucketError> {
        let cached_manifest = self
            .manifests
            .lock()
            .iter()
            .find(|(cached_key, _)| cached_key == key)
            .map(|(_, manifest)| manifest.clone());
        let manifest = match cached_manifest {
            Some(manifest) => manifest,
            None => {
                let content = seal::verify_and_strip(
                    key,
                    &self.bucket.get(key, MANIFEST_BYTES_MAX).await?,
                    MANIFEST_KIND,
                )?;
                Arc::new(
                    postcard::from_bytes(&content)
                        .map_err(|_| BucketError::Damaged(key.to_owned()))?,
                )
            }
        };
        self.cache_manifest(key, manifest.clone());
        Ok(manifest)
    }

    /// Keeps a manifest in memory for a while, whether or not the bucket has it.
    pub fn cache_manifest(&self, key: &str, manifest: Arc<Manifest>) {
        let mut manifests = self.manifests.lock();
        manifests.retain(|(cached, _)| cached != key);
        manifests.truncate(CACHED_MANIFESTS_MAX - 1);
        manifests.push_front((key.to_owned(), manifest));
    }

    /// Returns the entries of all objects in a manifest that end after the offset `start`. Older
    /// entries are on pages, which are objects of their own and are downloaded as needed.
    #[env::boxed]
    pub async fn entries(
        &self,
        manifest: &Manifest,
        start: i64,
    ) -> Result<Vec<ManifestEntry>, BucketError> {
        let mut entries = Vec::new();
        for page in &manifest.pages {
            if page.end > start {
                entries
                    .extend_from_slice(&self.get_manifest(&self.object_key(page)).await?.objects);
            }
        }
        entries.extend_from_slice(&manifest.objects);
        entries.retain(|entry| entry.end > start);
        Ok(entries)
    }

    /// Finds the first object in a manifest that ends after the offset `from`, and has a record
    /// with at least `min_timestamp`. Older entries are on pages, which are objects of their own
    /// and are downloaded as needed.
    #[env::boxed]
    pub async fn find_entry(
        &self,
        manifest: &Manifest,
        from: i64,
        min_timestamp: i64,
    ) -> Result<Option<ManifestEntry>, BucketError> {
        let matches =
            |entry: &&ManifestEntry| entry.end > from && entry.max_timestamp >= min_timestamp;
        for page in manifest.pages.iter().filter(matches) {
            if let Some(entry) = self
                .get_manifest(&self.object_key(page))
                .await?
                .objects
                .iter()
                .find(matches)
            {
                return Ok(Some(entry.clone()));
            }
        }
        Ok(manifest.objects.iter().find(matches).cloned())
    }

    /// The total size of the objects in a manifest that end after the offset `start`. The entry of
    /// a page, which lists many older objects, has their total size. So only a page that straddles
    /// `start` is downloaded.
    #[env::boxed]
    pub async fn size_from(&self, manifest: &Manifest, start: i64) -> Result<u64, BucketError> {
        let size_after_start = |entries: &[ManifestEntry]| {
            entries
                .iter()
                .filter(|entry| entry.end > start)
                .map(|entry| entry.bytes)
                .fold(0, u64::saturating_add)
        };
        let total =
            size_after_start(&manifest.pages).saturating_add(size_after_start(&manifest.objects));
        match manifest
            .pages
            .iter()
            .find(|page| page.first < start && start < page.end)
        {
            Some(page) => {
                let page_bytes_after_start =
                    size_after_start(&self.get_manifest(&self.object_key(page)).await?.objects);
                Ok(total
                    .saturating_sub(page.bytes)
                    .saturating_add(page_bytes_after_start))
            }
            None => Ok(total),
        }
    }

    /// Keeps a manifest small: moves each `PAGE_ENTRIES` of its oldest entries into a page, uploads
    /// that as an object of its own, and lists the page instead.
    #[env::boxed]
    pub async fn put_pages(&self, manifest: &mut Manifest) -> Result<(), BucketError> {
        while let Some(objects @ [first, .., last]) = manifest.objects.get(..PAGE_ENTRIES) {
            let page = Manifest {
                pages: Vec::new(),
                objects: objects.to_vec(),
            };
            let (content, crc) = encode(&page)?;
            let bytes = objects.iter().map(|entry| entry.bytes).sum();
            let entry = ManifestEntry {
                first: first.first,
                bytes,
                max_timestamp: page.max_timestamp(),
                ..last.clone()
            }
            .with_name(LeaderEpoch::ZERO, &crc, ManifestEntry::PAGE_EXTENSION);
            self.put_object(&entry, content).await?;
            manifest.objects.drain(..PAGE_ENTRIES);
            manifest.pages.push(entry);
        }
        Ok(())
    }

    /// Uploads a manifest of the partition's objects under a new revision, and returns its key. Its
    /// older entries first move to pages, which are objects of their own.
    #[env::boxed]
    pub async fn put_manifest(
        &self,
        manifest: &mut Manifest,
        revision: u64,
    ) -> Result<String, BucketError> {
        self.put_pages(manifest).await?;
        let (content, crc) = encode(manifest)?;
        let key = format!(
            "{}/{MANIFESTS_DIR}/{revision:020}-{crc}.manifest",
            self.prefix
        );
        self.bucket.put_verified(&key, content).await.map(|()| key)
    }

    /// Lists the readable manifests of this partition whose revision is at least `min_revision`.
    /// Returns the key and the revision of each, and the leader epoch that uploaded its last
    /// object. Empty, missing and damaged ones are left out.
    #[env::boxed]
    pub async fn manifests_since(
        &self,
        min_revision: u64,
    ) -> Result<Vec<(String, u64, i32)>, BucketError> {
        let keys = self
            .bucket
            .list(&format!("{}/{MANIFESTS_DIR}", self.prefix), usize::MAX)
            .await?;
        let mut manifests = Vec::new();
        for key in &keys {
            let Some(revision) = leading_number(key).filter(|parsed| *parsed >= min_revision)
            else {
                continue;
            };
            let find_last_entry = async {
                let manifest = self.get_manifest(key).await?;
                let last_offset = manifest
                    .entries()
                    .next_back()
                    .map_or(0, |entry| entry.end - 1);
                self.find_entry(&manifest, last_offset, i64::MIN).await
            };
            match find_last_entry.await {
                Ok(last) => manifests.extend(
                    last.and_then(|entry| ManifestEntry::from_name(&entry.name, 0))
                        .map(|(_, epoch)| (key.clone(), revision, epoch)),
                ),
                Err(BucketError::Missing(_) | BucketError::Damaged(_)) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(manifests)
    }

    /// The names of the objects and pages in the bucket.
    pub async fn list_names(&self) -> Result<Vec<String>, BucketError> {
        let names = self
            .bucket
            .list(&format!("{}/{RECORDS_DIR}", self.prefix), usize::MAX)
            .await?;
        Ok(names.iter().map(|key| base_name(key).to_owned()).collect())
    }

    /// The objects with batches that the bucket has, each with the epoch in its name.
    pub async fn list_objects(
        &self,
        now_ms: i64,
    ) -> Result<Vec<(ManifestEntry, i32)>, BucketError> {
        Ok(self
            .list_names()
            .await?
            .iter()
            .filter_map(|name| ManifestEntry::from_name(name, now_ms))
            .collect())
    }

    /// The key of the partition's manifest with the highest revision, if that is above `revision`.
    pub async fn latest_manifest_after(
        &self,
        revision: u64,
    ) -> Result<Option<String>, BucketError> {
        let names = self
            .bucket
            .list(&format!("{}/{MANIFESTS_DIR}", self.prefix), usize::MAX)
            .await?;
        Ok(names
            .into_iter()
            .filter(|name| name.ends_with(".manifest") && leading_number(name) > Some(revision))
            .max())
    }

    /// Reconstructs a lost manifest from a listing of the bucket. It looks for contiguous objects
    /// that cover `offsets` and have a total size of exactly `bytes`, and returns `None` if there
    /// are none.
    ///
    /// Unlike [`RemotePartition::rebuild`], this skips the objects of another history of the log,
    /// such as those that a clone of the cluster has uploaded.
    #[env::boxed]
    pub async fn rebuild_exact(
        &self,
        offsets: Range<i64>,
        bytes: u64,
        now_ms: i64,
    ) -> Result<Option<Manifest>, BucketError> {
        let mut listed = self.list_objects(now_ms).await?;
        // Among objects with the same end, the search tries the last first, which has the newest
        // leader epoch.
        listed.sort_by_key(|(entry, epoch)| (entry.end, *epoch));

        let entries = Vec::from_iter(listed.into_iter().map(|(entry, _)| entry));
        let objects = chain::find_chain(&entries, offsets, bytes);
        Ok(objects.map(|objects| Manifest {
            pages: Vec::new(),
            objects,
        }))
    }

    /// Rebuilds a partition's lost manifest from a listing of the bucket. Each object's name has
    /// its offsets and the leader epoch of its uploader. Offsets that no object covers remain a
    /// gap.
    #[env::boxed]
    pub async fn rebuild(&self, offsets: Range<i64>, now_ms: i64) -> Result<Manifest, BucketError> {
        let mut listed = self.list_objects(now_ms).await?;
        listed.sort_unstable_by_key(|(entry, _)| entry.first);

        let mut upcoming = listed.into_iter().peekable();
        let mut covering = Vec::new();
        let mut manifest = Manifest::default();
        let mut offset = offsets.start;
        while offset < offsets.end {
            covering.extend(std::iter::from_fn(|| {
                upcoming.next_if(|(entry, _)| entry.first <= offset)
            }));
            covering.retain(|(entry, _)| entry.end > offset);
            // The best object can change where the next one begins.
            let mut end = upcoming
                .peek()
                .map_or(offsets.end, |(entry, _)| entry.first.min(offsets.end));

            // The newest epoch wins: an earlier leader may have uploaded records that an unclean
            // election has discarded.
            if let Some((entry, _)) = covering
                .iter()
                .max_by_key(|(entry, epoch)| (*epoch, entry.end))
            {
                end = end.min(entry.end);
                match manifest
                    .objects
                    .last_mut()
                    .filter(|last| last.name == entry.name)
                {
                    Some(last) => last.end = end,
                    None => {
                        manifest.objects.push(ManifestEntry {
                            first: offset,
                            end,
                            ..entry.clone()
                        });
                    }
                }
            }
            offset = end;
        }
        Ok(manifest)
    }

    /// Deletes the objects and pages that end at or before `start`.
    pub async fn delete_below(&self, start: i64) -> Result<(), BucketError> {
        self.delete_numbered_below(RECORDS_DIR, start.unsigned_abs().saturating_add(1))
            .await
    }

    /// Deletes the manifests before a revision.
    pub async fn delete_before(&self, revision: u64) -> Result<(), BucketError> {
        self.delete_numbered_below(MANIFESTS_DIR, revision).await
    }

    /// Deletes the partition's objects in the subdirectory `dir` whose names begin with a number
    /// below `bound`. That number is an end offset or a revision. It is zero-padded, so a listing
    /// begins with the lowest.
    #[env::boxed]
    async fn delete_numbered_below(&self, dir: &str, bound: u64) -> Result<(), BucketError> {
        let mut previous_names = Vec::new();
        loop {
            let mut names = self
                .bucket
                .list(&format!("{}/{dir}", self.prefix), LIST_PAGE_KEYS)
                .await?;
            names.retain(|name| leading_number(name).is_some_and(|number| number < bound));
            // Nothing is left to delete, or the last deletion had no effect.
            if names == previous_names {
                return Ok(());
            }

            self.bucket.delete(&names).await?;
            // A short list means that the listing has reached the bound.
            if names.len() < LIST_PAGE_KEYS / 2 {
                return Ok(());
            }
            previous_names = names;
        }
    }
}

/// The number with which the name of an object or a manifest begins.
fn leading_number(name: &str) -> Option<u64> {
    base_name(name).split('-').next()?.parse().ok()
}

fn base_name(name: &str) -> &str {
    name.rsplit('/').next().unwrap_or(name)
}

fn encode(manifest: &Manifest) -> Result<(Bytes, String), BucketError> {
    let content =
        postcard::to_vec(manifest).map_err(|error| BucketError::Failed(error.to_string()))?;
    Ok(seal::append_trailer(content, MANIFEST_KIND))
}
