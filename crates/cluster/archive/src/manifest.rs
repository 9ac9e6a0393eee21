//! The list of a partition's objects. Full pages of older entries are objects of their own, so a
//! manifest stays small.
//!
//! An object's name repeats its entry. So a manifest is a derived file, and a listing of the bucket
//! can rebuild it.

use records::LeaderEpoch;
use serde::{Deserialize, Serialize};

/// An object with batches, or a page with the entries of such objects.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ManifestEntry {
    /// Its name under the partition's prefix.
    pub name: String,
    /// The first offset that is read from it.
    pub first: i64,
    /// The offset after the last.
    pub end: i64,
    /// The size of the object, or of all objects on the page.
    pub bytes: u64,
    /// The latest timestamp of a record, or -1.
    pub max_timestamp: i64,
    /// When it was uploaded.
    pub uploaded_ms: i64,
}

/// The entries of a partition, in the order of their offsets. A page has only `objects`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// The pages, each of which lists many older objects.
    pub pages: Vec<ManifestEntry>,
    /// The newer objects, which are not on a page yet.
    pub objects: Vec<ManifestEntry>,
}

impl ManifestEntry {
    pub(crate) const BATCHES_EXTENSION: &str = "batches";
    pub(crate) const PAGE_EXTENSION: &str = "page";

    /// Returns the entry with its object name set. The name begins with the end offset, so that a
    /// listing of the bucket begins with the objects that retention has passed.
    pub(crate) fn with_name(self, epoch: LeaderEpoch, crc: &str, extension: &str) -> ManifestEntry {
        let ManifestEntry {
            first,
            end,
            bytes,
            max_timestamp,
            ..
        } = self;
        let time = max_timestamp.cast_unsigned();
        let epoch = epoch.0.max(0);
        ManifestEntry {
            name: format!("{end:020}-{first}-{bytes}-{time:x}-{epoch}-{crc}.{extension}"),
            ..self
        }
    }

    /// Parses the name of a tiered-storage object with batches,
    /// `END-FIRST-BYTES-TIMESTAMP-EPOCH-CRC.batches`. Returns its manifest entry, and the leader
    /// epoch of its uploader. The name lacks the upload time, so that becomes `now_ms`.
    pub(crate) fn from_name(name: &str, now_ms: i64) -> Option<(ManifestEntry, i32)> {
        let mut parts = name
            .strip_suffix(ManifestEntry::BATCHES_EXTENSION)?
            .split('-');
        let entry = ManifestEntry {
            name: name.to_owned(),
            end: parts.next()?.parse().ok()?,
            first: parts.next()?.parse().ok()?,
            bytes: parts.next()?.parse().ok()?,
            max_timestamp: u64::from_str_radix(parts.next()?, 16).ok()?.cast_signed(),
            uploaded_ms: now_ms,
        };
        Some((entry, parts.next()?.parse().ok()?))
    }

    /// The time from which retention counts its age: the latest timestamp of a record, or else the
    /// time of the upload.
    #[must_use]
    pub fn retention_timestamp_ms(&self) -> i64 {
        if self.max_timestamp > 0 {
            self.max_timestamp
        } else {
            self.uploaded_ms
        }
    }
}

impl Manifest {
    /// The pages, and then the objects.
    pub fn entries(&self) -> impl DoubleEndedIterator<Item = &ManifestEntry> {
        self.pages.iter().chain(&self.objects)
    }

    /// The latest timestamp of a record, or -1.
    #[must_use]
    pub fn max_timestamp(&self) -> i64 {
        self.entries()
            .map(|entry| entry.max_timestamp)
            .max()
            .unwrap_or(-1)
    }

    /// Leaves out the entries that end at or before an offset.
    pub fn drop_below(&mut self, start: i64) {
        self.pages.retain(|page| page.end > start);
        self.objects.retain(|entry| entry.end > start);
    }
}
