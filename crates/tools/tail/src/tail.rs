//! Reads the complete lines of a log in order, through its rotations.
//!
//! Every file has a [`Cursor`], and stays open from the moment it appears, so that deleting it loses nothing. Rotation
//! also copies and compresses files. A copy waits while its original is there, and then takes over that cursor.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use env::Env;
use serde::{Deserialize, Serialize};

use super::content::{FileId, LogFile};
use super::cursor::Cursor;
use super::files;

/// After this long without a write, the last line of a rotated file needs no line end.
const QUIET_MS: u64 = 1000;

/// After this long without a write, a deleted file is closed.
const CLOSE_AFTER_MS: u64 = 5000;

/// So many files that are done keep their cursors, and are watched for late lines.
const DONE_FILES_MAX: usize = 32;

/// Two files that agree in so many bytes are copies.
const COMPARED_BYTES: u64 = 64 << 10;

/// How far a log is read.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Position {
    /// Rotated files that were last written before this time are done.
    done_before_ms: i64,
    files: Vec<Cursor>,
}

struct Entry {
    cursor: Cursor,
    file: Option<LogFile>,
}

/// Follows one log.
pub struct Tail {
    env: Env,
    path: PathBuf,
    done_before_ms: i64,
    /// In the order of their lines.
    entries: Vec<Entry>,
    /// The files that the last look found.
    listed: Vec<FileId>,
}

impl Tail {
    /// Without a position, reading starts with the current file.
    pub fn new(env: &Env, path: &Path, saved: Option<Position>) -> io::Result<Tail> {
        let is_first = saved.is_none();
        let Position { done_before_ms, files: mut cursors } = saved.unwrap_or_default();
        if is_first {
            for mut file in files::list(&*env.disk, path)?.into_iter().filter(|it| !it.is_current) {
                let mut cursor = Cursor::done(&file);
                if !file.is_compressed() {
                    let len = file.file.len()?;
                    cursor.move_to(&mut file, len)?;
                }
                cursors.push(cursor);
            }
        }

        let entries = cursors.into_iter().map(|cursor| Entry { cursor, file: None }).collect();
        let env = env.clone();
        let path = path.to_owned();
        Ok(Tail { env, path, done_before_ms, entries, listed: Vec::new() })
    }

    /// How far the log has been read.
    #[must_use]
    pub fn position(&self) -> Position {
        let files = self.entries.iter().map(|it| it.cursor.clone()).collect();
        Position { done_before_ms: self.done_before_ms, files }
    }

    /// Lists the log's files, and gives each new one a cursor: a new cursor, or that of the file it was copied from. Returns false if a
    /// file was truncated meanwhile, so that the caller has to look again.
    pub fn look(&mut self) -> io::Result<bool> {
        self.drop_truncated()?;
        let found = files::list(&*self.env.disk, &self.path)?;
        self.listed = found.iter().map(|it| it.id).collect();
        let current = found.last().filter(|it| it.is_current).map(|it| it.id);
        for file in self.entries.iter_mut().filter_map(|it| it.file.as_mut()) {
            file.is_current = Some(file.id) == current;
        }

        let mut unknown = Vec::new();
        for file in found {
            unknown.extend(self.reopen(file)?);
        }

        for mut file in unknown {
            if !file.is_current
                && (file.modified_ms < self.done_before_ms || file.file.is_empty()?)
            {
                continue;
            }
            match self.role_of(&mut file) {
                // The copy of a file that was truncated just now would look new.
                Ok(_) if self.drop_truncated()? => return Ok(false),
                Ok(FileRole::Copy) => {}
                Ok(FileRole::Successor(at)) => {
                    let entry = &mut self.entries[at];
                    entry.cursor.id = Some(file.id);
                    entry.file = Some(file);
                }
                Ok(FileRole::New) => self.add(Cursor::at_start(&file), Some(file)),
                Err(error) if !file.is_compressed() => return Err(error),
                // It is still being written.
                Err(error)
                    if error.kind() != ErrorKind::Unsupported
                        && !self.is_quiet(&file, CLOSE_AFTER_MS)? => {}
                Err(error) => {
                    eprintln!("left out {}: {error}", file.path.display());
                    self.add(Cursor::done(&file), None);
                }
            }
        }
        Ok(true)
    }

    /// The next lines that are not blank, without their line ends. Moves the position past them.
    pub fn read(&mut self) -> io::Result<Vec<Vec<u8>>> {
        if !self.look()? {
            return Ok(Vec::new());
        }

        self.forget_old()?;
        for at in 0..self.entries.len() {
            let Some(file) = &self.entries[at].file else { continue };
            let has_writer_moved_on = self.has_writer_moved_on(at)?;
            let is_finished =
                file.is_compressed() || (has_writer_moved_on && self.is_quiet(file, QUIET_MS)?);
            let Entry { cursor, file: Some(file) } = &mut self.entries[at] else { continue };
            let before = cursor.bytes;
            let lines = match cursor.read(file, is_finished) {
                Err(error) if file.is_compressed() => {
                    eprintln!("left out the rest of {}: {error}", file.path.display());
                    Vec::new()
                }
                lines => lines?,
            };

            let is_at_end = if file.is_compressed() {
                cursor.bytes == before
            } else {
                cursor.bytes >= file.file.len()?
            };
            cursor.is_done = is_at_end && !file.is_current;
            cursor.modified_ms = file.file.modified_ms()?;
            if cursor.bytes > before || (has_writer_moved_on && !is_at_end) {
                return Ok(lines);
            }
        }
        Ok(Vec::new())
    }

    /// Detaches the cursors of files that no longer have what was read. Returns whether there was one.
    fn drop_truncated(&mut self) -> io::Result<bool> {
        let mut found = false;
        for entry in &mut self.entries {
            if let Some(file) = entry.file.as_mut().filter(|it| !it.is_compressed())
                && !entry.cursor.matches_content(file)?
            {
                entry.cursor.id = None;
                entry.file = None;
                found = true;
            }
        }
        Ok(found)
    }

    /// Attaches `file` to the cursor that has its id. Returns the file if there is no such cursor, or if the content has changed.
    fn reopen(&mut self, mut file: LogFile) -> io::Result<Option<LogFile>> {
        let entry = self.entries.iter_mut().find(|it| it.cursor.id == Some(file.id));
        let Some(entry) = entry else { return Ok(Some(file)) };
        if entry.file.is_some() || (file.is_compressed() && entry.cursor.is_done) {
            return Ok(None);
        }
        if !file.is_compressed() && !entry.cursor.matches_content(&mut file)? {
            entry.cursor.id = None;
            return Ok(Some(file));
        }

        entry.file = Some(file);
        Ok(None)
    }

    /// Finds out by its content whether a file without a cursor is new, a copy of an open file, or the successor of a file that is gone
    /// or truncated. Prepares the original's cursor for the takeover.
    fn role_of(&mut self, file: &mut LogFile) -> io::Result<FileRole> {
        if file.is_current {
            return Ok(FileRole::New);
        }

        let start = file.read(0, COMPARED_BYTES)?;
        for (at, Entry { cursor, file: original }) in self.entries.iter_mut().enumerate() {
            let is_listed = cursor.id.is_some_and(|it| self.listed.contains(&it));
            match original {
                Some(original)
                    if original.is_compressed() || original.id.born_ns > file.id.born_ns => {}
                Some(original) if file.is_compressed() || original.is_current => {
                    let theirs = original.read(0, COMPARED_BYTES)?;
                    // The original may have grown since.
                    let may_be_longer = original.is_current || !is_listed;
                    if theirs == start || (may_be_longer && theirs.starts_with(&start)) {
                        cursor.id = if is_listed { cursor.id } else { Some(file.id) };
                        return Ok(FileRole::Copy);
                    }
                }
                None if !is_listed && (file.is_compressed() || cursor.id.is_none()) => {
                    if cursor.bytes == 0 && cursor.is_done || !cursor.has_same_start(file)? {
                        continue;
                    }

                    // The cursor can be past the end of the copy, if a line was read between the copy and the truncation.
                    let is_shorter = cursor.id.is_none() && file.read(cursor.bytes, 1)?.is_empty();
                    if is_shorter && !file.is_compressed() {
                        let len = file.file.len()?;
                        cursor.move_to(file, len)?;
                    }
                    if is_shorter || cursor.matches_content(file)? {
                        return Ok(FileRole::Successor(at));
                    }
                }
                _ => {}
            }
        }
        Ok(FileRole::New)
    }

    /// Adds an entry before that of the current file, which stays the last.
    fn add(&mut self, cursor: Cursor, file: Option<LogFile>) {
        let is_current = |it: &Entry| it.file.as_ref().is_some_and(|it| it.is_current);
        let at = self.entries.iter().position(is_current).unwrap_or(self.entries.len());
        self.entries.insert(at, Entry { cursor, file });
    }

    /// Closes files that get no more lines, and drops the oldest cursors.
    fn forget_old(&mut self) -> io::Result<()> {
        for at in 0..self.entries.len() {
            let Entry { cursor, file } = &self.entries[at];
            let is_closed = match file {
                None if !cursor.is_done => {
                    eprintln!(
                        "an old file of {} is gone; lines that it got last may be missing",
                        self.path.display()
                    );
                    true
                }
                Some(file) if cursor.is_done && !file.is_compressed() => {
                    !self.listed.contains(&file.id)
                        && self.has_writer_moved_on(at)?
                        && self.is_quiet(file, CLOSE_AFTER_MS)?
                        && cursor.bytes >= file.file.len()?
                }
                _ => cursor.is_done,
            };
            if is_closed {
                let entry = &mut self.entries[at];
                entry.cursor.is_done = true;
                entry.file = None;
            }
        }

        let done = self.entries.iter().take_while(|it| it.cursor.is_done).count();
        for old in self.entries.drain(..done.saturating_sub(DONE_FILES_MAX)) {
            self.done_before_ms = self.done_before_ms.max(old.cursor.modified_ms + 1);
        }
        Ok(())
    }

    /// Whether the writer has moved on from the entry at the index `at`: a later file has content.
    fn has_writer_moved_on(&self, at: usize) -> io::Result<bool> {
        for later in self.entries.iter().skip(at + 1).filter_map(|it| it.file.as_ref()) {
            if !later.file.is_empty()? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Whether nobody has written to `file` for `for_ms` milliseconds.
    fn is_quiet(&self, file: &LogFile, for_ms: u64) -> io::Result<bool> {
        Ok(self.env.clock.wall_ms().abs_diff(file.file.modified_ms()?) >= for_ms)
    }
}

/// What a file without a cursor is.
enum FileRole {
    /// A copy of an open file.
    Copy,
    /// The file takes over the cursor of the entry at this index.
    Successor(usize),
    New,
}
