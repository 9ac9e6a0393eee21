//! Recovery of the log from its files. Reads all valid frames, truncates an unacknowledged tail,
//! and refuses anything else that fails its checks.
//!
//! An invalid frame is either an unfinished write or damage. One append writes one frame and syncs
//! it, and the next append starts only after that sync. So an invalid frame is unfinished only if
//! no valid frame follows it, in this segment or a later one, and if it lies beyond the recorded
//! durable end ([`durable_end`]).

use std::collections::VecDeque;
use std::path::Path;

use env::Disk;
use env::disk::OpenMode;
use openraft::EntryPayload;

use super::durable_end::{self, DurableEnd, DurableEndFile};
use super::error::FileError;
use super::segment::{self, HEADER_LEN, Header, RollReason};
use crate::limits::{FRAME_BYTES_MAX, SEGMENT_BYTES_MAX};
use crate::quorum::types::{Entry, LogId, StoredMembership};

/// A segment of the log.
#[derive(Clone, Debug)]
pub(crate) struct Segment {
    pub(crate) sequence: u64,
    /// The highest index the segment has ever held.
    pub(crate) last_index: Option<u64>,
    pub(crate) len: u64,
}

/// The recovered log.
#[derive(Debug, Default)]
pub(crate) struct RecoveredLog {
    pub(crate) segments: VecDeque<Segment>,
    /// The entry before the first one in `entries`.
    pub(crate) purged: Option<LogId>,
    /// Entries with consecutive indexes.
    pub(crate) entries: VecDeque<Entry>,
}

/// Reads all segments of the metadata log and truncates an unacknowledged tail. A missing segment
/// is an error.
pub(crate) fn recover(disk: &dyn Disk, dir: &Path) -> Result<RecoveredLog, FileError> {
    let mut sequences: Vec<u64> = disk
        .read_dir(dir)
        .map_err(FileError::io(dir))?
        .iter()
        .filter_map(|entry| segment::parse_sequence(&entry.name))
        .collect();

    sequences.sort_unstable();
    let synced_end = durable_end::read(disk, dir)?;
    if let Some(end) = synced_end.filter(|end| sequences.last() < Some(&end.sequence)) {
        let path = segment::path(dir, end.sequence);
        return Err(FileError::damaged(&path, 0, "the segment is missing"));
    }

    let mut log = RecoveredLog::default();
    for (index, sequence) in sequences.iter().enumerate() {
        let path = segment::path(dir, *sequence);
        if index > 0 && sequences.get(index - 1) != sequence.checked_sub(1).as_ref() {
            return Err(FileError::damaged(
                &path,
                0,
                "the segment before it is missing",
            ));
        }
        let synced_end = synced_end.filter(|end| end.sequence == *sequence);
        log.read_segment(
            disk,
            dir,
            *sequence,
            index + 1 == sequences.len(),
            synced_end,
        )?;
    }
    Ok(log)
}

/// Whether the directory has neither a snapshot nor a log entry. A file that cannot be read counts
/// as having one.
pub(crate) fn is_empty(disk: &dyn Disk, dir: &Path) -> bool {
    let has_entry = |name: &str| match segment::parse_sequence(name) {
        // The first segment can exist with nothing but its header.
        Some(1) => disk
            .read(&dir.join(name), SEGMENT_BYTES_MAX)
            .map_or(true, |bytes| {
                let is_durable = durable_end::read(disk, dir)
                    .is_ok_and(|end| end.is_some_and(|end| end.len > HEADER_LEN as u64));
                is_durable
                    || bytes
                        .get(HEADER_LEN..)
                        .and_then(segment::read_frame)
                        .is_some()
            }),
        Some(_) => true,
        None => name.ends_with(".snapshot"),
    };
    !disk.exists(dir)
        || disk
            .read_dir(dir)
            .is_ok_and(|names| !names.iter().any(|entry| has_entry(&entry.name)))
}

/// Syncs what recovery has read. A killed process may have left bytes and file names in the page
/// cache only, and new entries must not depend on anything that a power loss could still take away.
pub(crate) fn sync_recovered(
    disk: &dyn Disk,
    dir: &Path,
    log: &RecoveredLog,
) -> Result<(), FileError> {
    // Older segments need no sync: each was synced before the next one was created.
    if let Some(newest) = log.segments.back() {
        let path = segment::path(dir, newest.sequence);
        let file = disk
            .open(&path, OpenMode::Write)
            .map_err(FileError::io(&path))?;
        file.sync_data().map_err(FileError::io(&path))?;
        // An earlier release may have created the segment, and credentials may follow in it.
        if let Err(error) = disk.make_secret(&path) {
            tracing::warn!(path = %path.display(), %error, "cannot keep other users from reading the metadata");
        }
    }

    disk.sync_dir(dir).map_err(FileError::io(dir))?;
    // Sync the directory's own name too. Once the log has an entry, that has been done.
    if log.last_log_id().is_none()
        && let Some(parent) = dir.parent().filter(|parent| !parent.as_os_str().is_empty())
    {
        disk.sync_dir(parent).map_err(FileError::io(parent))?;
    }

    // Recorded last, because it also vouches for the file names synced above.
    if let Some(Segment { sequence, len, .. }) = log.segments.back() {
        let end = DurableEnd {
            sequence: *sequence,
            len: *len,
        };
        DurableEndFile::default().put(disk, dir, end);
    }
    Ok(())
}

impl RecoveredLog {
    pub(crate) fn last_log_id(&self) -> Option<LogId> {
        self.entries
            .back()
            .map(|entry| entry.log_id)
            .or(self.purged)
    }

    /// Whether the log has exactly this entry.
    pub(crate) fn contains(&self, id: &LogId) -> bool {
        let first = self
            .entries
            .front()
            .map_or(u64::MAX, |entry| entry.log_id.index);
        let position = id
            .index
            .checked_sub(first)
            .and_then(|position| usize::try_from(position).ok());
        position
            .and_then(|position| self.entries.get(position))
            .is_some_and(|entry| entry.log_id == *id)
    }

    /// The newest Raft membership in the log, if it has one.
    pub(crate) fn last_membership(&self) -> Option<StoredMembership> {
        self.entries
            .iter()
            .rev()
            .find_map(|entry| match &entry.payload {
                EntryPayload::Membership(members) => {
                    Some(StoredMembership::new(Some(entry.log_id), members.clone()))
                }
                EntryPayload::Normal(_) | EntryPayload::Blank => None,
            })
    }

    /// Reads one segment of the metadata log and appends its entries. A frame holds the entries of
    /// one append.
    ///
    /// An unfinished header or tail is removed only in the newest segment, and only past
    /// `synced_end`. Anywhere else it is damage.
    fn read_segment(
        &mut self,
        disk: &dyn Disk,
        dir: &Path,
        sequence: u64,
        is_newest: bool,
        synced_end: Option<DurableEnd>,
    ) -> Result<(), FileError> {
        let path = segment::path(dir, sequence);
        let bytes_max = SEGMENT_BYTES_MAX + u64::try_from(FRAME_BYTES_MAX).unwrap_or(u64::MAX);
        let bytes = disk.read(&path, bytes_max).map_err(FileError::io(&path))?;
        let Some(header) = Header::decode(&path, &bytes)? else {
            if is_newest && synced_end.is_none() && !segment::contains_frame(&bytes) {
                // The process died while creating it. Its sequence number can be used again.
                tracing::info!(file = %path.display(), "removed an unfinished segment of the metadata log");
                disk.remove_file(&path).map_err(FileError::io(&path))?;
                return disk.sync_dir(dir).map_err(FileError::io(dir));
            }
            return Err(FileError::damaged(
                &path,
                0,
                "the header's checksum does not match",
            ));
        };

        if header.sequence != sequence {
            let reason = format!("the header says segment {}", header.sequence);
            return Err(FileError::damaged(&path, 0, reason));
        }

        self.apply_header(&header, &path)?;
        let mut position = HEADER_LEN;
        let mut last_index = None;
        while let Some(rest) = bytes.get(position..).filter(|rest| !rest.is_empty()) {
            let Some((body, len)) = segment::read_frame(rest) else {
                check_reaches_durable_end(synced_end, &path, position)?;
                let following = rest.get(1..).unwrap_or_default();
                if !is_newest || segment::contains_frame(following) {
                    let reason =
                        "a frame's checksum does not match, and acknowledged frames follow it";
                    return Err(FileError::damaged(&path, position, reason));
                }

                tracing::info!(
                    file = %path.display(),
                    position,
                    bytes = rest.len(),
                    "truncated the unacknowledged tail of the metadata log"
                );
                truncate_file(disk, &path, position)?;
                break;
            };

            let entries = segment::decode_entries(body)
                .map_err(|reason| FileError::damaged(&path, position, reason))?;
            for entry in entries {
                let index = entry.log_id.index;
                if self
                    .last_log_id()
                    .is_some_and(|last| last.index.checked_add(1) != Some(index))
                {
                    let reason = format!("entry {index} does not follow {:?}", self.last_log_id());
                    return Err(FileError::damaged(&path, position, reason));
                }
                last_index = Some(index);
                self.entries.push_back(entry);
            }
            position += len;
        }

        check_reaches_durable_end(synced_end, &path, position)?;
        self.segments.push_back(Segment {
            sequence,
            last_index,
            len: u64::try_from(position).unwrap_or(u64::MAX),
        });
        Ok(())
    }

    /// Applies the header of a metadata log segment during recovery. `header.previous` is the last
    /// entry before the segment. Later entries from older segments were truncated, so they are
    /// dropped. Fails if the log does not lead up to that entry.
    fn apply_header(&mut self, header: &Header, path: &Path) -> Result<(), FileError> {
        let log_end = self.last_log_id();
        let previous = header.previous;
        // The oldest segment, and one that follows an installed snapshot, continue no earlier
        // entries.
        if self.segments.is_empty() || header.roll_reason == RollReason::Snapshot {
            self.entries.clear();
            self.purged = previous;
            return Ok(());
        }

        let fits = match header.roll_reason {
            RollReason::Full | RollReason::Snapshot => log_end == previous,
            RollReason::Truncated => previous.map(|id| id.index) < log_end.map(|id| id.index),
        };
        if !fits {
            let reason = format!("the segment follows {previous:?}, the log ends at {log_end:?}");
            return Err(FileError::damaged(path, 0, reason));
        }

        let last_retained_index = previous.map(|id| id.index);
        while self
            .entries
            .back()
            .is_some_and(|entry| Some(entry.log_id.index) > last_retained_index)
        {
            self.entries.pop_back();
        }

        if self.last_log_id() != previous {
            if self.entries.is_empty() {
                // None of the entries left by older segments is still valid.
                self.purged = previous;
            } else {
                let reason = format!("the segment follows {previous:?}, which is not in the log");
                return Err(FileError::damaged(path, 0, reason));
            }
        }
        Ok(())
    }
}

/// Fails if the valid frames of a segment end at `position`, before the length that was recorded as
/// synced. Acknowledged entries are then missing.
fn check_reaches_durable_end(
    synced_end: Option<DurableEnd>,
    path: &Path,
    position: usize,
) -> Result<(), FileError> {
    match synced_end {
        Some(end) if u64::try_from(position).is_ok_and(|position| position < end.len) => {
            let reason = format!(
                "the file durable-end says that the first {} bytes were durable",
                end.len
            );
            Err(FileError::damaged(path, position, reason))
        }
        _ => Ok(()),
    }
}

/// Truncates a file at `position`, and syncs it.
fn truncate_file(disk: &dyn Disk, path: &Path, position: usize) -> Result<(), FileError> {
    let file = disk
        .open(path, OpenMode::Write)
        .map_err(FileError::io(path))?;
    let len = u64::try_from(position).unwrap_or(u64::MAX);
    file.set_len(len)
        .and_then(|()| file.sync_data())
        .map_err(FileError::io(path))
}
