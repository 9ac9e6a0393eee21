//! One open file of a log. Reads its text by position, and decompresses it if needed.

use std::io::{self, ErrorKind, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use env::File;
use env::disk::{Disk, OpenMode};
use serde::{Deserialize, Serialize};

/// The suffixes of compressed files. Only the first two can be decompressed.
pub(crate) const COMPRESSED_SUFFIXES: [&str; 5] = [".gz", ".zst", ".xz", ".bz2", ".zip"];

/// A read of a compressed file may start this far before the last one without unpacking it all
/// again.
pub(crate) const LOOK_BACK_BYTES: u64 = 1024;

/// Identifies a file, also after it is renamed.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FileId {
    inode: u64,
    /// The time of the file's creation. Not every file system knows it.
    pub born_ns: Option<i128>,
}

/// Whether a file is the one that the log is written to, or an older one.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Generation {
    Current,
    Rotated,
}

pub(crate) struct LogFile {
    pub id: FileId,
    pub path: PathBuf,
    pub is_current: bool,
    /// As of the time when it was opened.
    pub modified_ms: i64,
    pub file: Arc<dyn File>,
    decompression: Option<Decompression>,
}

/// The part of a compressed file that was read last, and the decoder for the rest.
struct Decompression {
    window_start: u64,
    window: Vec<u8>,
    decoder: Box<dyn Read + Send>,
}

/// Reads a file sequentially, from a position on.
struct FileReader {
    file: Arc<dyn File>,
    position: u64,
}

impl Read for FileReader {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        let len = self.file.read_at(bytes, self.position)?;
        self.position += len as u64;
        Ok(len)
    }
}

impl LogFile {
    /// Opens one file of a text log, and identifies it by its inode and creation time, which
    /// survive a rename. `None` if there is no such file.
    pub fn open(
        disk: &dyn Disk,
        path: &Path,
        generation: Generation,
    ) -> io::Result<Option<LogFile>> {
        // Opening a pipe would wait for its writer.
        if path.metadata().is_ok_and(|metadata| !metadata.is_file()) {
            return Err(io::Error::other("it is not a regular file"));
        }

        let file = match disk.open(path, OpenMode::Read) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            opened => opened?,
        };
        let inode = rustix::fs::fstat(file.fd().ok_or(ErrorKind::Unsupported)?)?.st_ino;
        let id = FileId {
            inode,
            born_ns: file.created_ns(),
        };
        let modified_ms = file.modified_ms()?;
        let is_current = generation == Generation::Current;
        Ok(Some(LogFile {
            id,
            path: path.into(),
            is_current,
            modified_ms,
            file,
            decompression: None,
        }))
    }

    fn ends_with(&self, suffix: &str) -> bool {
        self.path
            .as_os_str()
            .as_encoded_bytes()
            .ends_with(suffix.as_bytes())
    }

    pub fn is_compressed(&self) -> bool {
        COMPRESSED_SUFFIXES
            .iter()
            .any(|suffix| self.ends_with(suffix))
    }

    /// Reads `len` bytes of the file's uncompressed text from the position `start`. Returns fewer
    /// only at the end.
    pub fn read(&mut self, start: u64, len: u64) -> io::Result<Vec<u8>> {
        if self.is_compressed() {
            return self.read_compressed(start, len);
        }
        let mut bytes = Vec::new();
        FileReader {
            file: self.file.clone(),
            position: start,
        }
        .take(len)
        .read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    /// Reads `len` bytes of a compressed file's text from the position `start`. Continues with the
    /// decoder of the last read, unless `start` is before the text that is still in memory.
    fn read_compressed(&mut self, start: u64, len: u64) -> io::Result<Vec<u8>> {
        let mut state = match self
            .decompression
            .take()
            .filter(|state| state.window_start <= start)
        {
            Some(state_of_last_read) => state_of_last_read,
            None => Decompression {
                window_start: 0,
                window: Vec::new(),
                decoder: self.new_decoder()?,
            },
        };
        let bytes_to_skip = start
            .saturating_sub(LOOK_BACK_BYTES)
            .saturating_sub(state.window_start);
        let skipped_in_window = bytes_to_skip.min(state.window.len() as u64);
        state.window.drain(..to_usize(skipped_in_window));
        state.window_start += skipped_in_window
            + io::copy(
                &mut (&mut state.decoder).take(bytes_to_skip - skipped_in_window),
                &mut io::sink(),
            )?;

        let missing_bytes =
            (start + len).saturating_sub(state.window_start + state.window.len() as u64);
        (&mut state.decoder)
            .take(missing_bytes)
            .read_to_end(&mut state.window)?;
        let bytes = state
            .window
            .get(to_usize(start - state.window_start)..)
            .unwrap_or_default();
        let bytes = bytes.get(..to_usize(len)).unwrap_or(bytes).to_vec();
        self.decompression = Some(state);
        Ok(bytes)
    }

    fn new_decoder(&self) -> io::Result<Box<dyn Read + Send>> {
        let compressed = FileReader {
            file: self.file.clone(),
            position: 0,
        };
        if self.ends_with(".gz") {
            Ok(Box::new(flate2::read::MultiGzDecoder::new(compressed)))
        } else if self.ends_with(".zst") {
            Ok(Box::new(zstd::Decoder::new(compressed)?))
        } else {
            Err(io::Error::new(
                ErrorKind::Unsupported,
                "only gzip and zstd can be unpacked",
            ))
        }
    }
}

fn to_usize(position: u64) -> usize {
    usize::try_from(position).unwrap_or(usize::MAX)
}
