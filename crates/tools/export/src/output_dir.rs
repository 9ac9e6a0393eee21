//! The output directory of one topic: the names of its files, and where each partition continues.
//!
//! | name in `topic=T/partition=P` | holds |
//! |---|---|
//! | `FIRST.parquet` | records, and the [`Cursor`] in its footer |
//! | `FIRST.CURSOR.ndjson` | records |
//! | `_FIRST.CURSOR.empty` | nothing: a bookmark for offsets without records, after the last file |
//! | `.open.tmp` | the file that is being written |
//!
//! A lock beside the topic's folder keeps a second export out, so no name appears between a check
//! and a rename.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use env::Disk;
use env::disk::{Lock, OpenMode};
use schemas::Column;

use crate::cursor::Cursor;
use crate::error::{ExportError, disk_error};
use crate::options::{Format, Options};
use crate::parquet;
use crate::upload::BucketSync;

const TEMP_FILE_NAME: &str = ".open.tmp";

/// A complete file with records.
#[derive(Clone)]
struct DataFile {
    first_offset: i64,
    path: PathBuf,
    /// The cursor in the file's name. A Parquet file has it in its footer instead.
    name_cursor: Option<Cursor>,
}

/// What [`OutputDir::recover`] has found in a partition's directory.
#[derive(Debug, Default)]
pub(crate) struct RecoveredPartition {
    pub(crate) cursor: Option<Cursor>,
    /// The first offset and the path of the valid bookmark.
    pub(crate) bookmark: Option<(i64, PathBuf)>,
    /// The typed columns of the last Parquet file.
    pub(crate) columns: Vec<Column>,
}

/// The locked output directory of one topic.
pub(crate) struct OutputDir {
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) dir: PathBuf,
    pub(crate) format: Format,
    /// Where the topic's directory is prepared.
    staging_dir: PathBuf,
    bucket_sync: Option<BucketSync>,
    _lock: Lock,
}

impl OutputDir {
    /// Locks the topic's output directory against other exports.
    ///
    /// If the export goes to a bucket, also creates an empty local file for each existing object.
    /// The export finds its position from those file names.
    pub(crate) fn lock(disk: &Arc<dyn Disk>, options: &Options) -> Result<OutputDir, ExportError> {
        let root =
            std::path::absolute(&options.output_root).map_err(disk_error(&options.output_root))?;
        let name = escape_topic_name(&options.topic);
        disk.create_dir_all(&root).map_err(disk_error(&root))?;
        let dir = root.join(format!("topic={name}"));
        let lock = root.join(format!(".{name}.lock"));
        let lock = disk.lock(&lock).map_err(|error| match error.kind() {
            io::ErrorKind::WouldBlock => ExportError::Locked(dir.clone()),
            _ => disk_error(&lock)(error),
        })?;

        // A killed run may have left names that are not durable yet.
        for ancestor in root.ancestors() {
            match disk.sync_dir(ancestor) {
                Err(error) if ancestor == root => return Err(disk_error(ancestor)(error)),
                // An ancestor may be unreadable or read-only. Then we have not created anything in
                // it.
                _ => {}
            }
        }

        let staging_dir = root.join(format!(".{name}.new"));
        let bucket_sync = options
            .bucket
            .as_ref()
            .map(|bucket| BucketSync::new(bucket, disk, &root))
            .transpose()
            .map_err(disk_error(&root))?;
        bucket_sync
            .iter()
            .try_for_each(|bucket_sync| bucket_sync.create_placeholders(&dir))
            .map_err(disk_error(&dir))?;
        Ok(OutputDir {
            disk: disk.clone(),
            dir,
            format: options.format,
            staging_dir,
            bucket_sync,
            _lock: lock,
        })
    }

    pub(crate) fn is_new(&self) -> Result<bool, ExportError> {
        match self.disk.read_dir(&self.dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(true),
            listed => Ok(listed.map_err(disk_error(&self.dir))?.is_empty()),
        }
    }

    /// Creates the topic's directory for the first export. Each partition gets a bookmark: an empty
    /// file whose name stores the start offset from `start_cursors`.
    ///
    /// The bookmarks are prepared in a staging directory and published with one rename. So after a
    /// crash, either all partitions have their start offset or none has.
    pub(crate) fn initialize(&self, start_cursors: &[Cursor]) -> Result<(), ExportError> {
        let disk = &self.disk;
        let sync_parent = || {
            self.dir
                .parent()
                .map_or(Ok(()), |parent| disk.sync_dir(parent))
        };
        let prepare = || {
            for stale_dir in [&self.staging_dir, &self.dir]
                .into_iter()
                .filter(|path| disk.exists(path))
            {
                disk.remove_dir_all(stale_dir)?;
                sync_parent()?;
            }

            let dirs = (0..start_cursors.len())
                .map(|partition| self.staging_dir.join(format!("partition={partition}")));
            for (dir, start) in dirs.clone().zip(start_cursors) {
                disk.create_dir_all(&dir)?;
                disk.open(
                    &dir.join(bookmark_name(start.next_offset, start)),
                    OpenMode::CreateNew,
                )?;
            }

            dirs.into_iter().try_for_each(|dir| disk.sync_dir(&dir))?;
            disk.sync_dir(&self.staging_dir)?;
            disk.rename(&self.staging_dir, &self.dir)?;
            if let Some(upload) = &self.bucket_sync {
                upload.initialize(
                    &self.dir,
                    start_cursors.iter().enumerate().map(|(partition, start)| {
                        self.bookmark_path(partition, start.next_offset, start)
                    }),
                )?;
            }
            sync_parent()
        };
        prepare().map_err(disk_error(&self.dir))
    }

    pub(crate) fn partition_dir(&self, partition: usize) -> PathBuf {
        self.dir.join(format!("partition={partition}"))
    }

    pub(crate) fn temp_file_path(&self, partition: usize) -> PathBuf {
        self.partition_dir(partition).join(TEMP_FILE_NAME)
    }

    /// Finds where the export of a partition continues: after its last data file, or at a later
    /// bookmark (an empty file whose name stores a cursor). Syncs the directory, and removes what a
    /// crash has left.
    pub(crate) fn recover(&self, partition: usize) -> Result<RecoveredPartition, ExportError> {
        let dir = self.partition_dir(partition);
        self.disk.create_dir_all(&dir).map_err(disk_error(&dir))?;
        for path_to_sync in [&self.dir, &dir] {
            self.disk
                .sync_dir(path_to_sync)
                .map_err(disk_error(path_to_sync))?;
        }

        let mut files = Vec::new();
        let mut bookmarks = Vec::new();
        for entry in self.disk.read_dir(&dir).map_err(disk_error(&dir))? {
            let path = dir.join(&entry.name);
            match FileName::parse(&entry.name) {
                _ if entry.name == TEMP_FILE_NAME => {
                    self.disk.remove_file(&path).map_err(disk_error(&path))?;
                }
                Some(FileName::Bookmark(first_offset, cursor)) => {
                    bookmarks.push(((first_offset, cursor), path));
                }
                Some(FileName::Data(_, extension, _)) if extension != self.format.extension() => {
                    return Err(ExportError::FormatMismatch {
                        dir: self.dir.clone(),
                        found: extension,
                    });
                }
                Some(FileName::Data(first_offset, _, name_cursor)) => {
                    files.push(DataFile {
                        first_offset,
                        path,
                        name_cursor,
                    });
                }
                None => {}
            }
        }

        let read_cursor = |file: DataFile| self.read_file_cursor(&file.path, file.name_cursor);
        let (cursor, columns) = self
            .remove_duplicate_files(&files)?
            .map(read_cursor)
            .transpose()?
            .unzip();
        let mut recovered = RecoveredPartition {
            cursor,
            bookmark: None,
            columns: columns.unwrap_or_default(),
        };
        let files_end = recovered.cursor.map(|cursor| cursor.next_offset);
        bookmarks.sort_by_key(|((_, cursor), _)| std::cmp::Reverse(cursor.next_offset));

        for ((first_offset, cursor), path) in bookmarks {
            // A bookmark that does not follow the last file is old, or someone has removed files to
            // export them again.
            if recovered.bookmark.is_none()
                && files_end.is_none_or(|files_end| {
                    files_end == first_offset && files_end < cursor.next_offset
                })
            {
                recovered.cursor = Some(cursor);
                recovered.bookmark = Some((first_offset, path));
            } else {
                self.remove(&path).map_err(disk_error(&path))?;
            }
        }
        Ok(recovered)
    }

    /// Removes duplicate data files, and returns the last file that remains. `files` are sorted by
    /// their first offset.
    ///
    /// A slow upload of an earlier run can reach the bucket after a later run has exported the same
    /// records. Several files then have the same first offset. The longest of them that does not
    /// overlap the next file stays.
    fn remove_duplicate_files(&self, files: &[DataFile]) -> Result<Option<DataFile>, ExportError> {
        let mut last_file = None;
        let mut next_file_start = i64::MAX;
        for duplicates in files
            .chunk_by(|a, b| a.first_offset == b.first_offset)
            .rev()
        {
            let usable_end = |file: &&DataFile| {
                file.name_cursor
                    .map(|cursor| cursor.next_offset)
                    .filter(|end| *end <= next_file_start)
            };
            let Some(longest) = duplicates.iter().max_by_key(usable_end) else {
                continue;
            };
            for file in duplicates.iter().filter(|file| file.path != longest.path) {
                self.remove(&file.path).map_err(disk_error(&file.path))?;
            }
            last_file = last_file.or_else(|| Some(longest.clone()));
            next_file_start = longest.first_offset;
        }
        Ok(last_file)
    }

    /// Handles a log that was truncated at `cursor`. Returns the names of the exported files that
    /// reach beyond that offset, which the operator has to move away.
    ///
    /// Also writes a bookmark (an empty file whose name stores a cursor) at the start of those
    /// files. So the next run knows where to continue, even if no other file remains.
    pub(crate) fn record_truncation(
        &self,
        partition: usize,
        mut cursor: Cursor,
    ) -> Result<Vec<String>, ExportError> {
        let dir = self.partition_dir(partition);
        let truncation_offset = cursor.next_offset;
        let mut invalid_names = Vec::new();
        let mut is_below_truncation = false;
        // The names sort by offset, so this visits the newest data file first.
        for entry in self
            .disk
            .read_dir(&dir)
            .map_err(disk_error(&dir))?
            .into_iter()
            .rev()
        {
            match FileName::parse(&entry.name) {
                Some(FileName::Bookmark(_, bookmark_cursor))
                    if bookmark_cursor.next_offset > truncation_offset => {}
                Some(FileName::Data(first_offset, _, name_cursor)) if !is_below_truncation => {
                    // The first file that starts below the truncation may still end beyond it. All
                    // older files are valid.
                    is_below_truncation = first_offset < truncation_offset;
                    if is_below_truncation
                        && self
                            .read_file_cursor(&dir.join(&entry.name), name_cursor)?
                            .0
                            .next_offset
                            <= truncation_offset
                    {
                        continue;
                    }
                    // The whole file is moved away, so the export has to continue at its first
                    // offset.
                    cursor.next_offset = cursor.next_offset.min(first_offset);
                }
                _ => continue,
            }
            invalid_names.push(entry.name);
        }

        if !invalid_names.is_empty() {
            let path = self.bookmark_path(partition, cursor.next_offset, &cursor);
            self.write_bookmark(partition, &path)
                .map_err(disk_error(&path))?;
        }

        invalid_names.reverse();
        Ok(invalid_names)
    }

    /// Returns the cursor (the export's position) after a data file's last record, and the file's
    /// schema columns.
    ///
    /// An NDJSON file has the cursor in its name, which the caller passes as `name_cursor`, and has
    /// no columns. A Parquet file has both in its footer.
    fn read_file_cursor(
        &self,
        path: &Path,
        name_cursor: Option<Cursor>,
    ) -> Result<(Cursor, Vec<Column>), ExportError> {
        if let Some(cursor) = name_cursor {
            return Ok((cursor, Vec::new()));
        }
        let read_footer = || parquet::read_footer(&*self.disk.open(path, OpenMode::Read)?);
        self.bucket_sync
            .as_ref()
            .map_or_else(read_footer, |upload| {
                upload.with_downloaded(path, read_footer)
            })
            .map_err(|error| match error.kind() {
                io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof => {
                    ExportError::ForeignFile {
                        path: path.to_owned(),
                        reason: error.to_string(),
                    }
                }
                _ => disk_error(path)(error),
            })
    }

    /// Renames a partition's temporary file to its final name, and uploads it if the export goes to
    /// a bucket. The file must be synced already.
    pub(crate) fn publish(
        &self,
        partition: usize,
        first_offset: i64,
        cursor: &Cursor,
    ) -> io::Result<()> {
        let dir = self.partition_dir(partition);
        let path = dir.join(match self.format {
            Format::Parquet(_) => format!("{first_offset:020}.parquet"),
            Format::Ndjson => format!("{first_offset:020}.{cursor}.ndjson"),
        });
        if self.disk.exists(&path) {
            return Err(io::Error::other(format!(
                "{} exists already",
                path.display()
            )));
        }

        self.bucket_sync
            .iter()
            .try_for_each(|upload| upload.upload_file(&self.temp_file_path(partition), &path))?;
        self.disk.rename(&self.temp_file_path(partition), &path)?;
        self.disk.sync_dir(&dir)
    }

    /// Makes a bookmark, durably.
    pub(crate) fn write_bookmark(&self, partition: usize, path: &Path) -> io::Result<()> {
        self.bucket_sync
            .iter()
            .try_for_each(|upload| upload.put_empty(path))?;
        self.disk.open(path, OpenMode::Create)?;
        self.disk.sync_dir(&self.partition_dir(partition))
    }

    /// Removes a bookmark or a file.
    pub(crate) fn remove(&self, path: &Path) -> io::Result<()> {
        self.bucket_sync
            .iter()
            .try_for_each(|upload| upload.remove(path))?;
        self.disk.remove_file(path)
    }

    pub(crate) fn bookmark_path(
        &self,
        partition: usize,
        first_offset: i64,
        cursor: &Cursor,
    ) -> PathBuf {
        self.partition_dir(partition)
            .join(bookmark_name(first_offset, cursor))
    }
}

/// A parsed file name. The number is the first offset.
enum FileName {
    Bookmark(i64, Cursor),
    /// A file with records, its extension, and the cursor if the name has one.
    Data(i64, &'static str, Option<Cursor>),
}

impl FileName {
    /// Parses the name of a data file, or of a bookmark (an empty file whose name stores a cursor).
    /// `None` for any other name.
    fn parse(name: &str) -> Option<FileName> {
        Some(match name.split('.').collect::<Vec<_>>()[..] {
            [
                first_offset,
                next_offset,
                truncation_check,
                topic_id,
                "empty",
            ] => FileName::Bookmark(
                parse_offset(first_offset.strip_prefix('_')?)?,
                Cursor::parse(next_offset, truncation_check, topic_id)?,
            ),
            [first_offset, "parquet"] => {
                FileName::Data(parse_offset(first_offset)?, "parquet", None)
            }
            [
                first_offset,
                next_offset,
                truncation_check,
                topic_id,
                "ndjson",
            ] => FileName::Data(
                parse_offset(first_offset)?,
                "ndjson",
                Cursor::parse(next_offset, truncation_check, topic_id),
            ),
            _ => return None,
        })
    }
}

fn bookmark_name(first: i64, cursor: &Cursor) -> String {
    format!("_{first:020}.{cursor}.empty")
}

/// Parses an offset of exactly 20 digits, as file names have it.
fn parse_offset(text: &str) -> Option<i64> {
    text.parse()
        .ok()
        .filter(|offset| text.len() == 20 && *offset >= 0)
}

/// Percent-encodes a topic's name for a path, as Hive does. Kafka's names need no escapes, but the
/// broker is not trusted with our paths.
fn escape_topic_name(topic: &str) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'.').remove(b'_').remove(b'-');
    utf8_percent_encode(topic, ESCAPED).to_string()
}
