//! The file `resume-points`, with the newest [`ResumePoint`] of each partition in a log directory.
//!
//! New points are appended without a sync, and the last one of a partition counts. When most of the
//! file is outdated, it is replaced as a whole.
//!
//! What a crash leaves: any prefix of the records, perhaps followed by a torn one. A missing or old
//! point only makes the opening of its log read more. For the same reason, a failed write is no
//! error.
//!
//! Locks: `writer` is held for the I/O. `records` is taken after it, and only for a look-up or a
//! copy, so that opening a log never waits for this file.

use std::collections::BTreeMap;
use std::io::IoSlice;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use env::Disk;
use env::disk::OpenMode;
use env::thread::LongLock;
use parking_lot::Mutex;
use records::Cursor;
use records::crc::crc32c;
use uuid::Uuid;

use super::ResumePoint;
use crate::catalogue::TopicIdPartition;
use crate::files;
use crate::names::RESUME_POINTS;

/// The first byte of a record's body. The file ends before a record of another version.
const VERSION: u8 = 1;

/// A larger file is ignored. This is enough for a million partitions.
const FILE_BYTES_MAX: u64 = 1 << 30;

/// A smaller file is not worth the syncs of a replacement.
const REPLACE_BYTES_MIN: u64 = if cfg!(test) { 2000 } else { 1 << 20 };

/// Points that are about to be saved.
pub(crate) type NewPoints = Vec<(TopicIdPartition, Box<ResumePoint>)>;

/// The file, and its newest records in memory.
#[derive(Debug)]
pub(crate) struct ResumePointFile {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    writer: LongLock,
    records: Mutex<Records>,
}

#[derive(Debug, Default)]
struct Records {
    newest: BTreeMap<TopicIdPartition, Box<[u8]>>,
    /// The position after the last valid record of the file.
    file_len: u64,
}

impl ResumePointFile {
    /// Reads the file of the log directory `dir`, up to its first invalid record.
    pub fn read(disk: &Arc<dyn Disk>, dir: &Path) -> ResumePointFile {
        let path = dir.join(RESUME_POINTS);
        let bytes = disk.read(&path, FILE_BYTES_MAX).unwrap_or_default();

        let mut records = Records::default();
        let mut rest = bytes.as_slice();
        while let Some(record) = Record::parse(rest) {
            records.newest.insert(record.key, record.bytes.into());
            records.file_len += record.bytes.len() as u64;
            rest = rest.get(record.bytes.len()..).unwrap_or_default();
        }

        ResumePointFile {
            disk: disk.clone(),
            path,
            writer: LongLock::default(),
            records: Mutex::new(records),
        }
    }

    /// The newest point of a partition. Its segment still has to confirm it.
    pub fn get(&self, key: TopicIdPartition) -> Option<ResumePoint> {
        let records = self.records.lock();
        ResumePoint::decode(Record::parse(records.newest.get(&key)?)?.point)
    }

    /// Appends points to the file. While another thread writes it, they stay only in memory,
    /// because the opening of a log can wait for this call.
    pub fn save(&self, points: NewPoints) {
        if points.is_empty() {
            return;
        }

        let mut bytes = Vec::new();
        for (key, point) in points {
            let record = encode_record(key, &point);
            bytes.extend(&record);
            self.records.lock().newest.insert(key, record.into());
        }

        let Some(_writer) = self.writer.try_lock() else {
            return;
        };
        let position = self.records.lock().file_len;
        let written = self
            .disk
            .open(&self.path, OpenMode::Create)
            .and_then(|file| file.write_all_at(&[IoSlice::new(&bytes)], position));
        match written {
            Ok(()) => self.records.lock().file_len += bytes.len() as u64,
            Err(error) => tracing::debug!(%error, "resume points were not saved"),
        }
    }

    /// Drops the points of the partitions for which `exists` is false. Then replaces the file if
    /// more than half of it is outdated.
    pub fn compact(&self, exists: impl Fn(TopicIdPartition) -> bool) {
        let _writer = self.writer.lock();
        let mut records = self.records.lock();
        records.newest.retain(|key, _| exists(*key));
        let needed_len: usize = records.newest.values().map(|record| record.len()).sum();
        if records.file_len <= REPLACE_BYTES_MIN.max(2 * needed_len as u64) {
            return;
        }
        let bytes = Vec::from_iter(records.newest.values().flatten().copied());
        drop(records);

        match files::replace(&*self.disk, &self.path, &bytes) {
            Ok(()) => self.records.lock().file_len = bytes.len() as u64,
            Err(error) => tracing::debug!(%error, "the file of resume points was not replaced"),
        }
    }
}

/// A record whose checksum is right.
struct Record<'a> {
    /// All of it, with its length and checksum.
    bytes: &'a [u8],
    key: TopicIdPartition,
    point: Cursor<'a>,
}

impl Record<'_> {
    /// The record at the start of `bytes`. `None` if it is incomplete or damaged.
    fn parse(bytes: &[u8]) -> Option<Record<'_>> {
        let mut cursor = Cursor(bytes);
        let body_len = usize::try_from(cursor.u32()?).ok()?;
        let checksum = cursor.u32()?;
        let mut body = Cursor(cursor.take(body_len)?);
        if crc32c(body.0) != checksum || body.u8()? != VERSION {
            return None;
        }

        Some(Record {
            bytes: bytes.get(..bytes.len() - cursor.0.len())?,
            key: (Uuid::from_bytes(body.array()?), body.i32()?),
            point: body,
        })
    }
}

fn encode_record((topic_id, partition): TopicIdPartition, point: &ResumePoint) -> Vec<u8> {
    let mut body = vec![VERSION];
    body.extend(topic_id.as_bytes());
    body.extend(partition.to_be_bytes());
    point.encode_into(&mut body);

    let body_len = u32::try_from(body.len()).unwrap_or(u32::MAX);
    [
        &body_len.to_be_bytes()[..],
        &crc32c(&body).to_be_bytes(),
        &body,
    ]
    .concat()
}
