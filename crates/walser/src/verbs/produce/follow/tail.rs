//! Reads the complete lines of a log in order, through its rotations.
//!
//! Rotation either renames the file, or copies and truncates it. So a position names its file by content: checksums of
//! the first bytes, and of the last bytes that were read. Where no file fits, reading starts again at the beginning.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use env::Env;
use env::clock::Deadline;
use serde::{Deserialize, Serialize};

use super::super::input::LINE_BYTES_MAX;
use super::files::{self, Done, LogFile};

/// What one read takes, unless a line is longer.
const CHUNK_BYTES: u64 = 1 << 20;

/// The bytes in each checksum.
const CHECKED_BYTES: u64 = 1024;

/// How long a rotated file has to be quiet before reading leaves it. Its writer may be slow to notice the rotation.
const QUIET: Duration = Duration::from_secs(1);

/// How far a log is read.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Position {
    /// The bytes that are read of the oldest file that is not done.
    bytes: u64,
    checksums: [u32; 2],
    inode: u64,
    done: Done,
}

pub(super) struct Tail {
    env: Env,
    path: PathBuf,
    pub position: Position,
    /// Stays open, so that it can be read to its end after it is deleted.
    open: Option<LogFile>,
    /// The length of that file, and when it will have been quiet with that length.
    quiet: Option<(u64, Deadline)>,
}

impl Tail {
    /// Without a position, reading starts with the current file.
    pub fn new(env: &Env, path: &Path, saved: Option<&Position>) -> io::Result<Tail> {
        LogFile::open(&*env.disk, path)?;
        let mut position = saved.cloned().unwrap_or_default();
        if saved.is_none() {
            let earlier = files::rotated(&*env.disk, path, &position.done)?;
            // A compressed file may be younger than the current one.
            earlier.iter().filter(|it| !it.is_compressed()).for_each(|it| position.done.add(it));
        }
        Ok(Tail { env: env.clone(), path: path.to_owned(), position, open: None, quiet: None })
    }

    /// The next lines that are not blank, without their line ends. Moves the position past them.
    pub fn read(&mut self) -> io::Result<Vec<Vec<u8>>> {
        let mut pending = self.pending()?;
        let Some(file) = self.choose(&pending)? else { return Ok(Vec::new()) };
        let (start, len) = (self.position.bytes, file.file.len()?);
        let mut bytes = read_at(&file, start, CHUNK_BYTES.min(len.saturating_sub(start)))?;
        // A writer that does not append leaves zeros where the file was truncated.
        let zeros = bytes.iter().take_while(|it| **it == 0).count();
        if zeros == 0 && bytes.len() as u64 == CHUNK_BYTES && !bytes.contains(&b'\n') {
            bytes = read_at(&file, start, LINE_BYTES_MAX)?;
        }
        if start == 0 && (bytes.starts_with(b"\xff\xfe") || bytes.starts_with(b"\xfe\xff")) {
            return Err(io::Error::other("it is text in UTF-16; only UTF-8 can be followed"));
        }
        let complete = bytes.iter().rposition(|it| *it == b'\n').map_or(zeros, |at| at + 1);
        if complete == 0 && bytes.len() as u64 == LINE_BYTES_MAX {
            return Err(io::Error::other("a line is longer than 32 MiB; is the file text?"));
        }
        // A file that is deleted is not pending any more, but all that are come after it.
        pending
            .drain(..pending.iter().position(|it| it.inode == file.inode).map_or(0, |at| at + 1));
        let is_last_part = complete == 0 && self.is_finished(len, &pending)?;
        if !is_last_part {
            bytes.truncate(complete);
        }
        let end = start + bytes.len() as u64;
        let checksums = checksums(&file, end)?;
        // The file may have been truncated during the read.
        let Some(checksums) = checksums.filter(|_| self.fits(&file).unwrap_or(false)) else {
            return Ok(Vec::new());
        };
        (self.position.bytes, self.position.checksums) = (end, checksums);
        if is_last_part {
            self.position.done.add(&LogFile::of(file.file, file.name)?);
            self.start_anew();
        }
        let text = bytes.get(zeros..).unwrap_or_default();
        let text = text.strip_prefix(b"\xef\xbb\xbf").filter(|_| start == 0).unwrap_or(text);
        let lines = text.split(|it| *it == b'\n').map(|it| it.strip_suffix(b"\r").unwrap_or(it));
        Ok(lines.filter(|it| !it.is_empty()).map(<[u8]>::to_vec).collect())
    }

    /// The files that are not done, in order. The current one is the last.
    fn pending(&self) -> io::Result<Vec<LogFile>> {
        // In this order, a rotation in between shows the same file twice instead of never.
        let current = LogFile::open(&*self.env.disk, &self.path)?;
        let mut files = files::rotated(&*self.env.disk, &self.path, &self.position.done)?;
        files.retain(|it| !it.is_compressed());
        files.extend(current.filter(|it| files.iter().all(|other| other.inode != it.inode)));
        Ok(files)
    }

    /// The file of the position.
    fn choose(&mut self, pending: &[LogFile]) -> io::Result<Option<LogFile>> {
        let is_deleted = |open: &&LogFile| pending.iter().all(|it| it.inode != open.inode);
        let mut chosen = None;
        if self.position.bytes > 0 {
            let same = self.open.iter().chain(pending).filter(|it| it.inode == self.position.inode);
            for file in same.chain(pending) {
                if chosen.is_none() && self.fits(file)? {
                    chosen = Some(file.clone());
                }
            }
            if chosen.is_none() && !pending.is_empty() {
                eprintln!(
                    "{} was truncated, or rotated out of sight; lines that it got just before may be missing",
                    self.path.display()
                );
                self.start_anew();
            }
        }
        if self.position.bytes == 0 {
            chosen = self.open.iter().find(is_deleted).or(pending.first()).cloned();
        }
        self.position.inode = chosen.as_ref().map_or(self.position.inode, |it| it.inode);
        self.open.clone_from(&chosen);
        Ok(chosen)
    }

    fn start_anew(&mut self) {
        (self.position.bytes, self.open, self.quiet) = (0, None, None);
    }

    fn fits(&self, file: &LogFile) -> io::Result<bool> {
        let Position { bytes, checksums: expected, .. } = self.position;
        Ok(bytes == 0 || checksums(file, bytes)? == Some(expected))
    }

    /// Whether the writer has gone on to a later file.
    fn is_finished(&mut self, len: u64, later: &[LogFile]) -> io::Result<bool> {
        let mut has_gone_on = false;
        for file in later {
            has_gone_on |= !file.file.is_empty()?;
        }
        let unchanged = self.quiet.filter(|it| it.0 == len);
        self.quiet = has_gone_on.then(|| unchanged.unwrap_or((len, Deadline::after(QUIET))));
        Ok(self.quiet.is_some_and(|it| it.1.has_passed()))
    }
}

/// `None` if the file ends earlier.
fn checksums(file: &LogFile, end: u64) -> io::Result<Option<[u32; 2]>> {
    let len = end.min(CHECKED_BYTES);
    let parts = [read_at(file, 0, len)?, read_at(file, end - len, len)?];
    let is_whole = parts.iter().all(|it| it.len() as u64 == len);
    Ok(is_whole.then(|| parts.map(|it| records::crc::crc32c(&it))))
}

fn read_at(file: &LogFile, start: u64, len: u64) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; usize::try_from(len).unwrap_or(usize::MAX)];
    let read = file.file.read_at(&mut bytes, start)?;
    bytes.truncate(read);
    Ok(bytes)
}
