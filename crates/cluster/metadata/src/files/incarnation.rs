//! The file `incarnation`: the incarnation that this metadata directory has reached, and those it
//! knows of the other nodes.
//!
//! The file has two slots, which are overwritten in turn and synced. So a crash leaves the old
//! state or the new one, a full disk does not stop a write, and the file keeps the time of its
//! creation, which a copy of it cannot have.

use std::collections::BTreeMap;
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use env::disk::OpenMode;
use env::{Disk, File};
use records::Cursor;
use records::crc::crc32c;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::bytes::put_sized;
use super::error::FileError;
use crate::ids::NodeId;
use crate::safety::Identity;

const MAGIC: [u8; 8] = *b"WALSINCA";
const VERSION: u16 = 1;

/// Enough for twice [`crate::limits::INCARNATIONS_MAX`] nodes.
const SLOT_BYTES: usize = 8_192;

/// How far a node can rely on its metadata directory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum DirectoryTrust {
    /// There is no sign that the directory is a copy or has lost data.
    #[default]
    Whole,
    /// It is a copy, and may be an old one. The node votes once all other voters have answered.
    Copied,
    /// It is empty, or older than what the node has promised. The node does not vote until it has
    /// caught up.
    Lost,
    /// The node ran from an old copy before anybody noticed, and may have written another history.
    /// It never starts again.
    Forked,
}

/// The content of a slot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct IncarnationState {
    pub(crate) identity: Option<Identity>,
    /// The newest incarnation that is known of each node, this one included.
    pub(crate) incarnations: BTreeMap<NodeId, u64>,
    pub(crate) trust: DirectoryTrust,
    /// The node has registered in a cluster, and has not shut down cleanly since.
    pub(crate) is_in_use: bool,
    /// The directory was copied while it was in use, and the node has not told the controller yet.
    pub(crate) was_copied_in_use: bool,
    /// The broker epoch in which each of the node's other log directories was last used.
    pub(crate) directories: BTreeMap<Uuid, i64>,
    /// The creation time of the file to which this slot was written. A copy keeps the original's
    /// time until its node has registered.
    pub(crate) created_ns: Option<i128>,
}

/// The open file.
#[derive(Debug)]
pub(crate) struct IncarnationFile {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    /// `None` until the file exists in its full size.
    file: Option<Arc<dyn File>>,
    /// The number of the last write.
    sequence: u64,
}

fn path(dir: &Path) -> PathBuf {
    dir.join("incarnation")
}

impl IncarnationFile {
    /// Opens the file that records the data directory's incarnation, a counter that exposes old
    /// copies of the directory. It has two slots that are written in turn; this reads the newer
    /// valid one.
    ///
    /// A missing or damaged file yields `None`, like an empty directory.
    pub(crate) fn open(
        disk: Arc<dyn Disk>,
        dir: &Path,
    ) -> Result<(IncarnationFile, Option<IncarnationState>), FileError> {
        let mut incarnation_file = IncarnationFile {
            disk,
            dir: dir.to_owned(),
            file: None,
            sequence: 0,
        };
        let path = path(dir);
        if !incarnation_file.disk.exists(&path) {
            return Ok((incarnation_file, None));
        }

        let file = incarnation_file
            .disk
            .open(&path, OpenMode::Write)
            .map_err(FileError::io(&path))?;
        let mut bytes = vec![0; 2 * SLOT_BYTES];
        match file.read_exact_at(&mut bytes, 0) {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                return Ok((incarnation_file, None));
            }
            read => read.map_err(FileError::io(&path))?,
        }

        // A killed process may have left the newer slot in the page cache only.
        file.sync_data().map_err(FileError::io(&path))?;
        let newest = bytes
            .chunks(SLOT_BYTES)
            .filter_map(decode)
            .max_by_key(|(sequence, _)| *sequence);
        incarnation_file.file = Some(file);
        incarnation_file.sequence = newest.as_ref().map_or(0, |(sequence, _)| *sequence);
        Ok((incarnation_file, newest.map(|(_, state)| state)))
    }

    /// When the file was created, if it exists and the file system knows.
    pub(crate) fn created_ns(&self) -> Option<i128> {
        self.file.as_ref()?.created_ns()
    }

    /// Writes `state` durably to the older of the file's two slots, so that a crash leaves the old
    /// state or the new one.
    pub(crate) fn write(&mut self, state: &IncarnationState) -> io::Result<()> {
        let file = match &self.file {
            Some(file) => file.clone(),
            None => self.disk.open(&path(&self.dir), OpenMode::Create)?,
        };
        let sequence = self.sequence.saturating_add(1);
        // The first write stores the file's creation time. A copy of the file has another one,
        // which exposes it.
        let created_ns = state.created_ns.or_else(|| file.created_ns());
        let mut bytes = encode(
            sequence,
            &IncarnationState {
                created_ns,
                ..state.clone()
            },
        );
        if bytes.len() > SLOT_BYTES {
            return Err(io::Error::other("too many nodes for the file"));
        }

        let mut position = (sequence % 2) * SLOT_BYTES as u64;
        // A new file gets both slots at once, so that later writes need no more disk space.
        if self.file.is_none() {
            bytes.resize(SLOT_BYTES, 0);
            bytes = bytes.repeat(2);
            position = 0;
        }

        file.write_all_at(&[IoSlice::new(&bytes)], position)?;
        file.sync_data()?;
        if self.file.is_none() {
            self.disk.sync_dir(&self.dir)?;
        }

        self.file = Some(file);
        self.sequence = sequence;
        Ok(())
    }
}

pub(crate) fn encode(sequence: u64, state: &IncarnationState) -> Vec<u8> {
    let mut bytes = [&MAGIC[..], &VERSION.to_be_bytes(), &sequence.to_be_bytes()].concat();
    // Encoding to memory cannot fail for these types.
    put_sized(&mut bytes, |bytes| {
        bytes.extend(postcard::to_vec(state).unwrap_or_default());
    });
    bytes.extend(crc32c(&bytes).to_be_bytes());
    bytes
}

/// Decodes a slot into its sequence number and content. `None` if it is damaged or of an unknown
/// format.
pub(crate) fn decode(slot: &[u8]) -> Option<(u64, IncarnationState)> {
    let mut cursor = Cursor(slot);
    if cursor.take(MAGIC.len())? != MAGIC || cursor.u16()? != VERSION {
        return None;
    }
    let sequence = cursor.u64()?;
    let content = cursor.length_prefixed()?;
    let covered = slot.get(..slot.len() - cursor.0.len())?;
    if cursor.u32()? != crc32c(covered) {
        return None;
    }
    Some((sequence, postcard::from_bytes(content).ok()?))
}
