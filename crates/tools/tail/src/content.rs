//! One open file of a log. Reads its text by position, and unpacks it if it is compressed.

use std::io::{self, ErrorKind, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use env::File;
use env::disk::{Disk, OpenMode};
use serde::{Deserialize, Serialize};

/// The endings of compressed files. Only the first two can be unpacked.
pub(crate) const COMPRESSED: [&str; 5] = [".gz", ".zst", ".xz", ".bz2", ".zip"];

/// A read of a compressed file may start this far before the last one without unpacking it all again.
pub(crate) const LOOK_BACK_BYTES: u64 = 1024;

/// Identifies a file, also after it is renamed.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FileId {
    inode: u64,
    /// The time of the file's creation. Not every file system knows it.
    pub born_ns: Option<i128>,
}

pub(crate) struct LogFile {
    pub id: FileId,
    pub path: PathBuf,
    pub is_current: bool,
    /// As of the time when it was opened.
    pub modified_ms: i64,
    pub file: Arc<dyn File>,
    unpacked: Option<Unpacked>,
}

/// The part of a compressed file that was read last, and the decoder for the rest.
struct Unpacked {
    start: u64,
    window: Vec<u8>,
    rest: Box<dyn Read + Send>,
}

/// Reads a file sequentially, from a position on.
struct Stream {
    file: Arc<dyn File>,
    position: u64,
}

impl Read for Stream {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        let len = self.file.read_at(bytes, self.position)?;
        self.position += len as u64;
        Ok(len)
    }
}

impl LogFile {
    /// Opens one file of a log. `is_current` is false for a rotated file. `None` if there is no such file.
    pub fn open(disk: &dyn Disk, path: &Path, is_current: bool) -> io::Result<Option<LogFile>> {
        // Opening a pipe would wait for its writer.
        if path.metadata().is_ok_and(|it| !it.is_file()) {
            return Err(io::Error::other("it is not a regular file"));
        }

        let file = match disk.open(path, OpenMode::Read) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            opened => opened?,
        };
        let inode = rustix::fs::fstat(file.fd().ok_or(ErrorKind::Unsupported)?)?.st_ino;
        let id = FileId { inode, born_ns: file.born_ns() };
        let modified_ms = file.modified_ms()?;
        Ok(Some(LogFile { id, path: path.into(), is_current, modified_ms, file, unpacked: None }))
    }

    fn ends_with(&self, ending: &str) -> bool {
        self.path.as_os_str().as_encoded_bytes().ends_with(ending.as_bytes())
    }

    pub fn is_compressed(&self) -> bool {
        COMPRESSED.iter().any(|it| self.ends_with(it))
    }

    /// Reads `len` bytes of the file's uncompressed text from the position `start`. Returns fewer only at the end.
    pub fn read(&mut self, start: u64, len: u64) -> io::Result<Vec<u8>> {
        if self.is_compressed() {
            return self.unpack(start, len);
        }
        let mut bytes = Vec::new();
        Stream { file: self.file.clone(), position: start }.take(len).read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    /// Reads `len` bytes of a compressed file's text from the position `start`. Continues with the decoder of the last read, unless
    /// `start` is before the text that is still in memory.
    fn unpack(&mut self, start: u64, len: u64) -> io::Result<Vec<u8>> {
        let mut state = match self.unpacked.take().filter(|it| it.start <= start) {
            Some(unpacked) => unpacked,
            None => Unpacked { start: 0, window: Vec::new(), rest: self.decoder()? },
        };
        let skipped = start.saturating_sub(LOOK_BACK_BYTES).saturating_sub(state.start);
        let held = skipped.min(state.window.len() as u64);
        state.window.drain(..index(held));
        state.start +=
            held + io::copy(&mut (&mut state.rest).take(skipped - held), &mut io::sink())?;

        let missing = (start + len).saturating_sub(state.start + state.window.len() as u64);
        (&mut state.rest).take(missing).read_to_end(&mut state.window)?;
        let bytes = state.window.get(index(start - state.start)..).unwrap_or_default();
        let bytes = bytes.get(..index(len)).unwrap_or(bytes).to_vec();
        self.unpacked = Some(state);
        Ok(bytes)
    }

    fn decoder(&self) -> io::Result<Box<dyn Read + Send>> {
        let packed = Stream { file: self.file.clone(), position: 0 };
        if self.ends_with(".gz") {
            Ok(Box::new(flate2::read::MultiGzDecoder::new(packed)))
        } else if self.ends_with(".zst") {
            Ok(Box::new(zstd::Decoder::new(packed)?))
        } else {
            Err(io::Error::new(ErrorKind::Unsupported, "only gzip and zstd can be unpacked"))
        }
    }
}

fn index(position: u64) -> usize {
    usize::try_from(position).unwrap_or(usize::MAX)
}
