//! Reads the complete lines of a log in order, through its rotations.
//!
//! Every file has a [`FileCursor`], and stays open from the moment it appears, so that deleting it
//! loses nothing. Rotation also copies and compresses files. A copy waits while its original is
//! there, and then takes over that cursor.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use env::Env;
use serde::{Deserialize, Serialize};

use super::content::{FileId, LogFile};
use super::cursor::{FileCursor, WriteState};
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
    files: Vec<FileCursor>,
}

struct TrackedFile {
    cursor: FileCursor,
    file: Option<LogFile>,
}

/// Follows one log.
pub struct Tail {
    env: Env,
    path: PathBuf,
    done_before_ms: i64,
    /// In the order of their lines.
    entries: Vec<TrackedFile>,
    /// The files that the last scan found.
    listed_ids: Vec<FileId>,
}

impl Tail {
    /// Starts to follow the text log at `path` from a `saved` position. Without one, reading starts
    /// with the current file, and the rotated files count as read.
    pub fn new(env: &Env, path: &Path, saved: Option<Position>) -> io::Result<Tail> {
        let is_first_run = saved.is_none();
        let Position {
            done_before_ms,
            files: mut cursors,
        } = saved.unwrap_or_default();
        if is_first_run {
            for mut file in files::open_log_files(&*env.disk, path)?
                .into_iter()
                .filter(|file| !file.is_current)
            {
                let mut cursor = FileCursor::done(&file);
                if !file.is_compressed() {
                    let len = file.file.len()?;
                    cursor.move_to(&mut file, len)?;
                }
                cursors.push(cursor);
            }
        }

        let entries = cursors
            .into_iter()
            .map(|cursor| TrackedFile { cursor, file: None })
            .collect();
        let env = env.clone();
        let path = path.to_owned();
        Ok(Tail {
            env,
            path,
            done_before_ms,
            entries,
            listed_ids: Vec::new(),
        })
    }

    /// How far the log has been read.
    #[must_use]
    pub fn position(&self) -> Position {
        let files = self
            .entries
            .iter()
            .map(|entry| entry.cursor.clone())
            .collect();
        Position {
            done_before_ms: self.done_before_ms,
            files,
        }
    }

    /// Lists the log's current and rotated files, and gives each new one a read cursor: a new
    /// cursor, or that of the file it was copied from. Returns false if a file was truncated
    /// meanwhile, so that the caller has to scan again.
    pub fn scan_files(&mut self) -> io::Result<bool> {
        self.detach_truncated()?;
        let listed_files = files::open_log_files(&*self.env.disk, &self.path)?;
        self.listed_ids = listed_files.iter().map(|file| file.id).collect();
        let current_id = listed_files
            .last()
            .filter(|file| file.is_current)
            .map(|file| file.id);
        for file in self
            .entries
            .iter_mut()
            .filter_map(|entry| entry.file.as_mut())
        {
            file.is_current = Some(file.id) == current_id;
        }

        let mut untracked_files = Vec::new();
        for file in listed_files {
            untracked_files.extend(self.attach_to_cursor(file)?);
        }

        for mut file in untracked_files {
            if !file.is_current
                && (file.modified_ms < self.done_before_ms || file.file.is_empty()?)
            {
                continue;
            }
            match self.classify_file(&mut file) {
                // The copy of a file that was truncated just now would look new.
                Ok(_) if self.detach_truncated()? => return Ok(false),
                Ok(FileRole::Copy) => {}
                Ok(FileRole::Successor(index)) => {
                    let entry = &mut self.entries[index];
                    entry.cursor.id = Some(file.id);
                    entry.file = Some(file);
                }
                Ok(FileRole::New) => self.add_entry(FileCursor::at_start(&file), Some(file)),
                Err(error) if !file.is_compressed() => return Err(error),
                // It is still being written.
                Err(error)
                    if error.kind() != ErrorKind::Unsupported
                        && !self.is_quiet(&file, CLOSE_AFTER_MS)? => {}
                Err(error) => {
                    eprintln!("left out {}: {error}", file.path.display());
                    self.add_entry(FileCursor::done(&file), None);
                }
            }
        }
        Ok(true)
    }

    /// Returns the next lines of the log that are not blank, without their line ends, and moves the
    /// position past them. Reads rotated files before the current one. Empty if there is nothing
    /// new.
    pub fn read(&mut self) -> io::Result<Vec<Vec<u8>>> {
        if !self.scan_files()? {
            return Ok(Vec::new());
        }

        self.close_finished_files()?;
        for index in 0..self.entries.len() {
            let Some(file) = &self.entries[index].file else {
                continue;
            };
            let has_writer_moved_on = self.has_writer_moved_on(index)?;
            let is_finished =
                file.is_compressed() || (has_writer_moved_on && self.is_quiet(file, QUIET_MS)?);
            let state = if is_finished {
                WriteState::Finished
            } else {
                WriteState::Growing
            };
            let TrackedFile {
                cursor,
                file: Some(file),
            } = &mut self.entries[index]
            else {
                continue;
            };
            let position_before = cursor.bytes;
            let lines = match cursor.read_lines(file, state) {
                Err(error) if file.is_compressed() => {
                    eprintln!("left out the rest of {}: {error}", file.path.display());
                    Vec::new()
                }
                lines => lines?,
            };

            let is_at_end = if file.is_compressed() {
                cursor.bytes == position_before
            } else {
                cursor.bytes >= file.file.len()?
            };
            cursor.is_done = is_at_end && !file.is_current;
            cursor.modified_ms = file.file.modified_ms()?;
            // A later file has to wait until this one is read to its end, so that the lines stay in
            // order.
            if cursor.bytes > position_before || (has_writer_moved_on && !is_at_end) {
                return Ok(lines);
            }
        }
        Ok(Vec::new())
    }

    /// Detaches the read cursors of files that no longer have what was read, as after a rotation by
    /// copy and truncate. Returns whether there was such a file.
    fn detach_truncated(&mut self) -> io::Result<bool> {
        let mut has_detached = false;
        for entry in &mut self.entries {
            if let Some(file) = entry.file.as_mut().filter(|file| !file.is_compressed())
                && !entry.cursor.matches_content(file)?
            {
                entry.cursor.id = None;
                entry.file = None;
                has_detached = true;
            }
        }
        Ok(has_detached)
    }

    /// Attaches `file` to the read cursor that has its id. Hands the file back if there is no such
    /// cursor, or if the content has changed.
    fn attach_to_cursor(&mut self, mut file: LogFile) -> io::Result<Option<LogFile>> {
        let entry = self
            .entries
            .iter_mut()
            .find(|entry| entry.cursor.id == Some(file.id));
        let Some(entry) = entry else {
            return Ok(Some(file));
        };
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

    /// Classifies a log file that has no read cursor yet, by its content. Log rotation may have
    /// made it as a copy of a file that is still open, or it may succeed a file that is gone or
    /// truncated and continue at that file's cursor. Otherwise it is new.
    fn classify_file(&mut self, file: &mut LogFile) -> io::Result<FileRole> {
        if file.is_current {
            return Ok(FileRole::New);
        }

        let first_bytes = file.read(0, COMPARED_BYTES)?;
        for (
            index,
            TrackedFile {
                cursor,
                file: original,
            },
        ) in self.entries.iter_mut().enumerate()
        {
            let is_listed = cursor.id.is_some_and(|id| self.listed_ids.contains(&id));
            match original {
                Some(original)
                    if original.is_compressed() || original.id.born_ns > file.id.born_ns => {}
                Some(original) if file.is_compressed() || original.is_current => {
                    let original_bytes = original.read(0, COMPARED_BYTES)?;
                    // The original may have grown since.
                    let may_be_longer = original.is_current || !is_listed;
                    if original_bytes == first_bytes
                        || (may_be_longer && original_bytes.starts_with(&first_bytes))
                    {
                        cursor.id = if is_listed { cursor.id } else { Some(file.id) };
                        return Ok(FileRole::Copy);
                    }
                }
                None if !is_listed && (file.is_compressed() || cursor.id.is_none()) => {
                    if cursor.bytes == 0 && cursor.is_done || !cursor.has_same_start(file)? {
                        continue;
                    }

                    // The cursor can be past the end of the copy, if a line was read between the
                    // copy and the truncation.
                    let is_shorter = cursor.id.is_none() && file.read(cursor.bytes, 1)?.is_empty();
                    if is_shorter && !file.is_compressed() {
                        let len = file.file.len()?;
                        cursor.move_to(file, len)?;
                    }
                    if is_shorter || cursor.matches_content(file)? {
                        return Ok(FileRole::Successor(index));
                    }
                }
                _ => {}
            }
        }
        Ok(FileRole::New)
    }

    /// Adds an entry before that of the current file, which stays the last.
    fn add_entry(&mut self, cursor: FileCursor, file: Option<LogFile>) {
        let is_current =
            |entry: &TrackedFile| entry.file.as_ref().is_some_and(|file| file.is_current);
        let index = self
            .entries
            .iter()
            .position(is_current)
            .unwrap_or(self.entries.len());
        self.entries.insert(index, TrackedFile { cursor, file });
    }

    /// Closes rotated files that will get no more lines. Drops the read cursors of the oldest
    /// finished files, and remembers only up to which modification time files are done.
    fn close_finished_files(&mut self) -> io::Result<()> {
        for index in 0..self.entries.len() {
            let TrackedFile { cursor, file } = &self.entries[index];
            let should_close = match file {
                None if !cursor.is_done => {
                    eprintln!(
                        "an old file of {} is gone; lines that it got last may be missing",
                        self.path.display()
                    );
                    true
                }
                Some(file) if cursor.is_done && !file.is_compressed() => {
                    !self.listed_ids.contains(&file.id)
                        && self.has_writer_moved_on(index)?
                        && self.is_quiet(file, CLOSE_AFTER_MS)?
                        && cursor.bytes >= file.file.len()?
                }
                _ => cursor.is_done,
            };
            if should_close {
                let entry = &mut self.entries[index];
                entry.cursor.is_done = true;
                entry.file = None;
            }
        }

        let done_count = self
            .entries
            .iter()
            .take_while(|entry| entry.cursor.is_done)
            .count();
        for old_entry in self
            .entries
            .drain(..done_count.saturating_sub(DONE_FILES_MAX))
        {
            self.done_before_ms = self.done_before_ms.max(old_entry.cursor.modified_ms + 1);
        }
        Ok(())
    }

    /// Whether the log's writer has moved on from the file at `index`: a later file has content.
    fn has_writer_moved_on(&self, index: usize) -> io::Result<bool> {
        for later_file in self
            .entries
            .iter()
            .skip(index + 1)
            .filter_map(|entry| entry.file.as_ref())
        {
            if !later_file.file.is_empty()? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Whether nobody has written to `file` for `quiet_ms` milliseconds.
    fn is_quiet(&self, file: &LogFile, quiet_ms: u64) -> io::Result<bool> {
        Ok(self.env.clock.wall_ms().abs_diff(file.file.modified_ms()?) >= quiet_ms)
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
