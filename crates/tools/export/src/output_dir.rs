//! The output directory of one topic: the names of its files, and where each partition continues.
//!
//! | name in `topic=T/partition=P` | holds |
//! |---|---|
//! | `FIRST.parquet` | records, and the [`Cursor`] in its footer |
//! | `FIRST.CURSOR.ndjson` | records |
//! | `_FIRST.CURSOR.empty` | nothing: a bookmark for offsets without records, after the last file |
//! | `.open.tmp` | the file that is being written |
//!
//! A lock beside the topic's folder keeps a second export out, so no name appears between a check and a rename.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use env::Disk;
use env::disk::{Lock, OpenMode};
use schemas::Column;

use crate::cursor::Cursor;
use crate::error::{ExportError, at};
use crate::options::{Format, Options};
use crate::parquet;
use crate::upload::Upload;

const OPEN_FILE: &str = ".open.tmp";

/// A file with records: its first offset, its path, and the cursor if its name has that.
type File = (i64, PathBuf, Option<Cursor>);

/// What [`Folder::recover`] has found in a partition's directory.
#[derive(Debug, Default)]
pub(crate) struct RecoveredPartition {
    pub(crate) cursor: Option<Cursor>,
    /// The first offset and the path of the valid bookmark.
    pub(crate) bookmark: Option<(i64, PathBuf)>,
    /// The typed columns of the last Parquet file.
    pub(crate) columns: Vec<Column>,
}

pub(crate) struct Folder {
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) dir: PathBuf,
    pub(crate) format: Format,
    /// Where the topic's folder is prepared.
    draft: PathBuf,
    upload: Option<Upload>,
    _lock: Lock,
}

impl Folder {
    /// Locks the topic's output directory against other exports. With a bucket, it also creates an empty file for each existing object.
    pub(crate) fn lock(disk: &Arc<dyn Disk>, options: &Options) -> Result<Folder, ExportError> {
        let to = std::path::absolute(&options.to).map_err(at(&options.to))?;
        let name = escaped(&options.topic);
        disk.create_dir_all(&to).map_err(at(&to))?;
        let dir = to.join(format!("topic={name}"));
        let lock = to.join(format!(".{name}.lock"));
        let lock = disk.lock(&lock).map_err(|error| match error.kind() {
            io::ErrorKind::WouldBlock => ExportError::Locked(dir.clone()),
            _ => at(&lock)(error),
        })?;

        // A killed run may have left names that are not durable yet.
        for folder in to.ancestors() {
            match disk.sync_dir(folder) {
                Err(error) if folder == to => return Err(at(folder)(error)),
                // An ancestor may be unreadable or read-only. Then we have not created anything in it.
                _ => {}
            }
        }

        let draft = to.join(format!(".{name}.new"));
        let upload = options
            .bucket
            .as_ref()
            .map(|it| Upload::new(it, disk, &to))
            .transpose()
            .map_err(at(&to))?;
        upload.iter().try_for_each(|it| it.fill(&dir)).map_err(at(&dir))?;
        Ok(Folder { disk: disk.clone(), dir, format: options.format, draft, upload, _lock: lock })
    }

    pub(crate) fn is_new(&self) -> Result<bool, ExportError> {
        match self.disk.read_dir(&self.dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(true),
            listed => Ok(listed.map_err(at(&self.dir))?.is_empty()),
        }
    }

    /// Creates the topic's directory with a bookmark at the start of each partition. That is one atomic step, so a second run never
    /// chooses other start offsets.
    pub(crate) fn begin(&self, starts: &[Cursor]) -> Result<(), ExportError> {
        let disk = &self.disk;
        let sync_parent = || self.dir.parent().map_or(Ok(()), |it| disk.sync_dir(it));
        let prepare = || {
            for stale in [&self.draft, &self.dir].into_iter().filter(|it| disk.exists(it)) {
                disk.remove_dir_all(stale)?;
                sync_parent()?;
            }

            let dirs = (0..starts.len()).map(|it| self.draft.join(format!("partition={it}")));
            for (dir, start) in dirs.clone().zip(starts) {
                disk.create_dir_all(&dir)?;
                disk.open(&dir.join(bookmark_name(start.next, start)), OpenMode::CreateNew)?;
            }

            dirs.into_iter().try_for_each(|dir| disk.sync_dir(&dir))?;
            disk.sync_dir(&self.draft)?;
            disk.rename(&self.draft, &self.dir)?;
            if let Some(upload) = &self.upload {
                upload.begin(
                    &self.dir,
                    starts
                        .iter()
                        .enumerate()
                        .map(|(at, start)| self.bookmark(at, start.next, start)),
                )?;
            }
            sync_parent()
        };
        prepare().map_err(at(&self.dir))
    }

    pub(crate) fn of(&self, partition: usize) -> PathBuf {
        self.dir.join(format!("partition={partition}"))
    }

    pub(crate) fn open_file(&self, partition: usize) -> PathBuf {
        self.of(partition).join(OPEN_FILE)
    }

    /// Finds where a partition continues, makes that durable, and removes what a crash has left.
    pub(crate) fn recover(&self, partition: usize) -> Result<RecoveredPartition, ExportError> {
        let dir = self.of(partition);
        self.disk.create_dir_all(&dir).map_err(at(&dir))?;
        for folder in [&self.dir, &dir] {
            self.disk.sync_dir(folder).map_err(at(folder))?;
        }

        let mut files = Vec::new();
        let mut bookmarks = Vec::new();
        for entry in self.disk.read_dir(&dir).map_err(at(&dir))? {
            let path = dir.join(&entry.name);
            match Name::of(&entry.name) {
                _ if entry.name == OPEN_FILE => self.disk.remove_file(&path).map_err(at(&path))?,
                Some(Name::Bookmark(first, cursor)) => bookmarks.push(((first, cursor), path)),
                Some(Name::Data(_, found, _)) if found != self.format.extension() => {
                    return Err(ExportError::OtherFormat { dir: self.dir.clone(), found });
                }
                Some(Name::Data(first, _, named)) => files.push((first, path, named)),
                None => {}
            }
        }

        let read = |(_, path, named): File| self.end_of(&path, named);
        let (cursor, columns) = self.remove_doubles(&files)?.map(read).transpose()?.unzip();
        let mut found =
            RecoveredPartition { cursor, bookmark: None, columns: columns.unwrap_or_default() };
        let end = found.cursor.map(|it| it.next);
        bookmarks.sort_by_key(|((_, cursor), _)| std::cmp::Reverse(cursor.next));

        for ((first, cursor), path) in bookmarks {
            // A bookmark that does not follow the last file is old, or someone has removed files to export them again.
            if found.bookmark.is_none() && end.is_none_or(|end| end == first && end < cursor.next) {
                found.cursor = Some(cursor);
                found.bookmark = Some((first, path));
            } else {
                self.remove(&path).map_err(at(&path))?;
            }
        }
        Ok(found)
    }

    /// Of the files with the same first offset, keeps the longest that ends before the next file, and removes the others. Duplicates
    /// exist because an upload of an earlier run can land in a bucket after a later run has replaced it. Returns the last file.
    fn remove_doubles(&self, files: &[File]) -> Result<Option<File>, ExportError> {
        let mut last = None;
        let mut following = i64::MAX;
        for duplicates in files.chunk_by(|one, other| one.0 == other.0).rev() {
            let end = |it: &&File| it.2.map(|it| it.next).filter(|it| *it <= following);
            let Some(kept) = duplicates.iter().max_by_key(end) else { continue };
            for (_, path, _) in duplicates.iter().filter(|it| it.1 != kept.1) {
                self.remove(path).map_err(at(path))?;
            }
            last = last.or_else(|| Some(kept.clone()));
            following = kept.0;
        }
        Ok(last)
    }

    /// Returns the names of the files and bookmarks that reach beyond `cursor`, where the log was truncated. The operator has to move
    /// them away. It leaves a bookmark, in case no other name remains.
    pub(crate) fn mark_cut(
        &self,
        partition: usize,
        mut cursor: Cursor,
    ) -> Result<Vec<String>, ExportError> {
        let dir = self.of(partition);
        let cut = cursor.next;
        let mut beyond = Vec::new();
        let mut is_past_files = false;
        for entry in self.disk.read_dir(&dir).map_err(at(&dir))?.into_iter().rev() {
            match Name::of(&entry.name) {
                Some(Name::Bookmark(_, found)) if found.next > cut => {}
                Some(Name::Data(first, _, named)) if !is_past_files => {
                    is_past_files = first < cut;
                    if is_past_files && self.end_of(&dir.join(&entry.name), named)?.0.next <= cut {
                        continue;
                    }
                    cursor.next = cursor.next.min(first);
                }
                _ => continue,
            }
            beyond.push(entry.name);
        }

        if !beyond.is_empty() {
            let path = self.bookmark(partition, cursor.next, &cursor);
            self.mark(partition, &path).map_err(at(&path))?;
        }

        beyond.reverse();
        Ok(beyond)
    }

    /// Returns the cursor of a data file, and its typed columns. `named` is the cursor in the file's name. Without one, both come from
    /// the Parquet footer.
    fn end_of(
        &self,
        path: &Path,
        named: Option<Cursor>,
    ) -> Result<(Cursor, Vec<Column>), ExportError> {
        if let Some(cursor) = named {
            return Ok((cursor, Vec::new()));
        }
        let read = || parquet::footer_of(&*self.disk.open(path, OpenMode::Read)?);
        self.upload.as_ref().map_or_else(read, |it| it.with_content(path, read)).map_err(|error| {
            match error.kind() {
                io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof => {
                    ExportError::Foreign { path: path.to_owned(), reason: error.to_string() }
                }
                _ => at(path)(error),
            }
        })
    }

    /// Renames a partition's open file to its final name, and uploads it if there is a bucket. The file must be durable.
    pub(crate) fn publish(&self, partition: usize, first: i64, cursor: &Cursor) -> io::Result<()> {
        let dir = self.of(partition);
        let path = dir.join(match self.format {
            Format::Parquet(_) => format!("{first:020}.parquet"),
            Format::Ndjson => format!("{first:020}.{cursor}.ndjson"),
        });
        if self.disk.exists(&path) {
            return Err(io::Error::other(format!("{} exists already", path.display())));
        }

        self.upload.iter().try_for_each(|it| it.store(&self.open_file(partition), &path))?;
        self.disk.rename(&self.open_file(partition), &path)?;
        self.disk.sync_dir(&dir)
    }

    /// Makes a bookmark, durably.
    pub(crate) fn mark(&self, partition: usize, path: &Path) -> io::Result<()> {
        self.upload.iter().try_for_each(|it| it.mark(path))?;
        self.disk.open(path, OpenMode::Create)?;
        self.disk.sync_dir(&self.of(partition))
    }

    /// Removes a bookmark or a file.
    pub(crate) fn remove(&self, path: &Path) -> io::Result<()> {
        self.upload.iter().try_for_each(|it| it.remove(path))?;
        self.disk.remove_file(path)
    }

    pub(crate) fn bookmark(&self, partition: usize, first: i64, cursor: &Cursor) -> PathBuf {
        self.of(partition).join(bookmark_name(first, cursor))
    }
}

/// A parsed file name. The number is the first offset.
enum Name {
    Bookmark(i64, Cursor),
    /// A file with records, its extension, and the cursor if the name has one.
    Data(i64, &'static str, Option<Cursor>),
}

impl Name {
    /// Parses the name of a data file, or of a bookmark (an empty file whose name stores a cursor). `None` for any other name.
    fn of(name: &str) -> Option<Name> {
        Some(match name.split('.').collect::<Vec<_>>()[..] {
            [first, next, check, topic, "empty"] => Name::Bookmark(
                offset(first.strip_prefix('_')?)?,
                Cursor::parse(next, check, topic)?,
            ),
            [first, "parquet"] => Name::Data(offset(first)?, "parquet", None),
            [first, next, check, topic, "ndjson"] => {
                Name::Data(offset(first)?, "ndjson", Cursor::parse(next, check, topic))
            }
            _ => return None,
        })
    }
}

fn bookmark_name(first: i64, cursor: &Cursor) -> String {
    format!("_{first:020}.{cursor}.empty")
}

/// Parses an offset of exactly 20 digits, as file names have it.
fn offset(text: &str) -> Option<i64> {
    text.parse().ok().filter(|it| text.len() == 20 && *it >= 0)
}

/// Percent-encodes a topic's name for a path, as Hive does. Kafka's names need no escapes, but the broker is not trusted with our
/// paths.
fn escaped(topic: &str) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'.').remove(b'_').remove(b'-');
    utf8_percent_encode(topic, ESCAPED).to_string()
}
