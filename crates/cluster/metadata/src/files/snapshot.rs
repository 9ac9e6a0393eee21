//! Snapshots: the image as records, with its position in the log, in one checksummed file.
//!
//! The newest two snapshots are kept, and the log from the older one on (see [`super::writer`]). A
//! damaged snapshot therefore only makes the replay longer.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use env::Disk;
use records::Cursor;
use records::crc::crc32c;

use super::entry::{
    put_log_id, put_membership, put_records, take_log_id, take_membership, take_records,
};
use super::error::FileError;
use crate::ids::NodeId;
use crate::image::Image;
use crate::limits::SNAPSHOT_BYTES_MAX;
use crate::quorum::types::{LogId, SnapshotMeta, StoredMembership};

const MAGIC: [u8; 8] = *b"WALSSNAP";
const VERSION: u16 = 1;
const RETAINED_SNAPSHOTS: usize = 2;

/// An image, and the log entry and voter set it corresponds to.
#[derive(Clone, Debug)]
pub(crate) struct Snapshot {
    pub(crate) last_log_id: Option<LogId>,
    pub(crate) voters: StoredMembership,
    pub(crate) image: Arc<Image>,
}

impl Snapshot {
    pub(crate) fn meta(&self) -> SnapshotMeta {
        meta_of(self.last_log_id, self.voters.clone())
    }

    /// Encodes the snapshot file: the last log id, the voters, the image as records, and a
    /// checksum.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        bytes.extend(MAGIC);
        bytes.extend(VERSION.to_be_bytes());
        put_log_id(self.last_log_id.as_ref(), &mut bytes);
        put_membership(&self.voters, &mut bytes);
        // A flag for whether the image has a controller, and then its id or 0.
        bytes.push(u8::from(self.image.controller().is_some()));
        bytes.extend(self.image.controller().unwrap_or_default().0.to_be_bytes());
        bytes.extend(self.image.version().to_be_bytes());
        put_records(&self.image.to_records(), &mut bytes);
        let crc = crc32c(&bytes);
        bytes.extend(crc.to_be_bytes());
        bytes
    }

    /// Decodes a snapshot file, and rebuilds the metadata image by replaying its records.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Snapshot, String> {
        let (last_log_id, voters, mut cursor) = decode_header(bytes)?;
        let truncated = || "snapshot is truncated".to_owned();
        let has_controller = cursor.u8().ok_or_else(truncated)? == 1;
        let controller = NodeId(cursor.i32().ok_or_else(truncated)?);
        let version = cursor.u64().ok_or_else(truncated)?;
        let records = take_records(&mut cursor)?;
        let (image, _) = Image::default()
            .try_apply(&records)
            .map_err(|error| error.to_string())?;
        let image = Arc::new(image.with_version(version, has_controller.then_some(controller)));
        Ok(Snapshot {
            last_log_id,
            voters,
            image,
        })
    }
}

/// Verifies a snapshot's checksum and version. Returns its last log id, its voters, and a cursor at
/// the start of the image.
fn decode_header(bytes: &[u8]) -> Result<(Option<LogId>, StoredMembership, Cursor<'_>), String> {
    let (covered, crc) = bytes
        .len()
        .checked_sub(4)
        .and_then(|crc_start| bytes.split_at_checked(crc_start))
        .ok_or("snapshot is truncated")?;
    if crc32c(covered).to_be_bytes() != crc {
        return Err("the snapshot's checksum does not match".to_owned());
    }

    let mut cursor = Cursor(covered);
    if cursor.take(MAGIC.len()) != Some(&MAGIC) {
        return Err("not a snapshot of a metadata log".to_owned());
    }

    let version = cursor.u16();
    if version != Some(VERSION) {
        return Err(format!(
            "format version {version:?}, this broker reads {VERSION}"
        ));
    }

    let last_log_id = take_log_id(&mut cursor).ok_or("snapshot is truncated")?;
    let voters = take_membership(&mut cursor)?;
    Ok((last_log_id, voters, cursor))
}

/// What openraft needs to know of a snapshot, without decoding the image.
pub(crate) fn meta(bytes: &[u8]) -> Result<SnapshotMeta, String> {
    let (last, voters, _) = decode_header(bytes)?;
    Ok(meta_of(last, voters))
}

fn meta_of(last: Option<LogId>, voters: StoredMembership) -> SnapshotMeta {
    SnapshotMeta {
        last_log_id: last,
        last_membership: voters,
    }
}

pub(crate) fn path(dir: &Path, last: Option<LogId>) -> PathBuf {
    let (index, term) = last.map_or((0, 0), |last| (last.index, last.leader_id.term));
    dir.join(format!("{index:020}-{term:020}.snapshot"))
}

/// The index and path of each snapshot, newest first.
fn list(disk: &dyn Disk, dir: &Path) -> Result<Vec<(u64, PathBuf)>, FileError> {
    let names = disk.read_dir(dir).map_err(FileError::io(dir))?;
    let mut snapshots: Vec<(u64, PathBuf)> = names
        .iter()
        .filter_map(|entry| {
            let (index, _) = entry.name.strip_suffix(".snapshot")?.split_once('-')?;
            Some((index.parse().ok()?, dir.join(&entry.name)))
        })
        .collect();
    snapshots.sort();
    snapshots.reverse();
    Ok(snapshots)
}

/// Writes a metadata snapshot durably and deletes old ones. Returns the log index of the oldest
/// retained snapshot, from which on the log must be kept. `None` means that the whole log must
/// stay.
pub(crate) fn write(
    disk: &dyn Disk,
    dir: &Path,
    last_log_id: Option<LogId>,
    content: &[u8],
) -> Result<Option<u64>, FileError> {
    let path = path(dir, last_log_id);
    disk.replace_secret(&path, content)
        .map_err(FileError::io(&path))?;
    for (_, old) in list(disk, dir)?.iter().skip(RETAINED_SNAPSHOTS) {
        match disk.remove_file(old) {
            // Someone else has already deleted it.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            result => result.map_err(FileError::io(old))?,
        }
    }
    oldest_retained_index(disk, dir)
}

/// The index of the oldest snapshot that is retained, from which on the log must be kept. `None`
/// means that fewer than [`RETAINED_SNAPSHOTS`] snapshots exist, so that the whole log must stay.
pub(crate) fn oldest_retained_index(disk: &dyn Disk, dir: &Path) -> Result<Option<u64>, FileError> {
    Ok(list(disk, dir)?
        .get(RETAINED_SNAPSHOTS - 1)
        .map(|(index, _)| *index))
}

/// Reads the newest valid metadata snapshot, skipping damaged ones. `None` if there is no snapshot;
/// an error if all are damaged.
pub(crate) fn read_newest(disk: &dyn Disk, dir: &Path) -> Result<Option<Snapshot>, FileError> {
    let mut first_error = None;
    for (_, path) in list(disk, dir)? {
        let bytes = disk
            .read(&path, SNAPSHOT_BYTES_MAX)
            .map_err(FileError::io(&path))?;
        match Snapshot::decode(&bytes) {
            Ok(snapshot) => return Ok(Some(snapshot)),
            Err(reason) => {
                tracing::warn!(
                    file = %path.display(),
                    reason,
                    "metadata snapshot is damaged; trying the one before it"
                );
                first_error.get_or_insert_with(|| FileError::damaged(&path, 0, reason));
            }
        }
    }
    first_error.map_or(Ok(None), Err)
}
