//! A directory as a bucket. An object is a file, which is synced under another name and then
//! renamed.
//!
//! A crash can leave such a file. Its name begins with that of the object, so it is deleted at the
//! same time.
//!
//! The directories below the root are private, so that other local users cannot read the records.

use std::io::{self, ErrorKind, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use env::disk::OpenMode;
use env::{Disk, Env};
use tokio::sync::Semaphore;

use crate::store::{
    AttemptError, AttemptFuture, BucketError, Store, WriteMode, run_with_stall_timeout,
};

/// A network file system can hang, and must not take all threads then.
const THREADS_MAX: usize = 16;
/// A file system does not show its progress inside a call. So a file is read, or written and
/// synced, in chunks of this size.
const CHUNK_BYTES: usize = 2 << 20;
/// A write syncs at least so many ancestors of the file's directory. Another thread may have
/// created one just now, and not have synced it yet.
const SYNCED_ANCESTORS_MIN: usize = 4;

/// Counts the steps that a blocking thread has finished.
#[derive(Default)]
struct Progress(AtomicU64);

impl Progress {
    fn advance(&self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

#[derive(Clone)]
pub(crate) struct DirectoryStore {
    env: Env,
    root: PathBuf,
    /// If the first write has to create `root`, only its owner may enter it.
    has_private_root: bool,
    thread_permits: Arc<Semaphore>,
}

impl DirectoryStore {
    pub(crate) fn new(env: &Env, root: &str) -> DirectoryStore {
        DirectoryStore {
            env: env.clone(),
            root: root.into(),
            has_private_root: false,
            thread_permits: Arc::new(Semaphore::new(THREADS_MAX)),
        }
    }

    /// Runs `work` with the path of the object `name` on a blocking thread. Fails if `work` reports
    /// no progress for too long, and classifies an I/O error as transient or permanent.
    fn run_blocking<'a, T: Send + 'static>(
        &'a self,
        name: &'a str,
        work: impl FnOnce(&dyn Disk, &Path, &Progress) -> io::Result<T> + Send + 'static,
    ) -> AttemptFuture<'a, T> {
        Box::pin(async move {
            let disk = self.env.disk.clone();
            let path = self.root.join(name);
            let progress = Arc::new(Progress::default());
            let worker_progress = progress.clone();
            let task = async {
                let permit = self.thread_permits.clone().acquire_owned().await;
                env::blocking(move || {
                    let _permit = permit;
                    work(&*disk, &path, &worker_progress)
                })
                .await
            };

            let outcome =
                run_with_stall_timeout(|| progress.0.load(Ordering::Relaxed), task).await?;
            outcome
                .map_err(io::Error::other)
                .flatten()
                .map_err(|error| {
                    let cause = format!("{}: {error}", self.root.display());
                    match error.kind() {
                        ErrorKind::NotFound => BucketError::Missing(name.to_owned()).into(),
                        // A read reports an object that is larger than expected in this way.
                        ErrorKind::FileTooLarge => BucketError::Damaged(name.to_owned()).into(),
                        ErrorKind::PermissionDenied
                        | ErrorKind::ReadOnlyFilesystem
                        | ErrorKind::NotADirectory
                        | ErrorKind::IsADirectory
                        | ErrorKind::AlreadyExists
                        | ErrorKind::InvalidFilename => BucketError::Failed(cause).into(),
                        _ => AttemptError::Transient(cause),
                    }
                })
        })
    }
}

impl Store for DirectoryStore {
    fn with_private_root(&self) -> Option<Arc<dyn Store>> {
        Some(Arc::new(DirectoryStore {
            has_private_root: true,
            ..self.clone()
        }))
    }

    /// Writes an object as a file, durably and atomically: under a temporary name, and then by a
    /// rename.
    fn put<'a>(&'a self, name: &'a str, content: Bytes, mode: WriteMode) -> AttemptFuture<'a, ()> {
        let random_suffix = self.env.random.next_u64();
        let private_root = self.has_private_root.then(|| self.root.clone());
        let top_dir = name.split_once('/').map(|(first, _)| self.root.join(first));
        self.run_blocking(name, move |disk, path, progress| {
            if let Some(dir) = top_dir {
                // Earlier releases left its permissions to the umask. A failure is ignored: it may
                // be missing, or belong to another node's user.
                let _ = disk.make_private(&dir);
            }

            if mode == WriteMode::KeepExisting && disk.exists(path) {
                return Ok(());
            }

            let temp_path = PathBuf::from(format!("{}.{random_suffix:016x}.tmp", path.display()));
            let outcome = write_atomically(
                disk,
                private_root.as_deref(),
                &temp_path,
                path,
                &content,
                progress,
            );
            if outcome.is_err() {
                let _ = disk.remove_file(&temp_path);
            }

            // A failed write must not be reported as a missing or damaged object. Only a read can
            // find that.
            outcome.map_err(|error| match error.kind() {
                ErrorKind::NotFound | ErrorKind::FileTooLarge => io::Error::other(error),
                _ => error,
            })
        })
    }

    /// Reads the file of an object, in chunks that each report progress. Fails if it has more than
    /// `bytes_max`.
    fn get<'a>(&'a self, name: &'a str, bytes_max: u64) -> AttemptFuture<'a, Bytes> {
        self.run_blocking(name, move |disk, path, progress| {
            let file = disk.open(path, OpenMode::Read)?;
            let len = Some(file.len()?)
                .filter(|len| *len <= bytes_max)
                .and_then(|len| len.try_into().ok());
            let mut content = vec![0; len.ok_or(ErrorKind::FileTooLarge)?];
            for (chunk, position) in content
                .chunks_mut(CHUNK_BYTES)
                .zip((0..).step_by(CHUNK_BYTES))
            {
                file.read_exact_at(chunk, position)?;
                progress.advance();
            }
            Ok(content.into())
        })
    }

    fn list<'a>(&'a self, prefix: &'a str, count_max: usize) -> AttemptFuture<'a, Vec<String>> {
        let name_prefix = prefix.to_owned();
        self.run_blocking(prefix, move |disk, path, progress| {
            let mut names = Vec::new();
            list_recursively(disk, path, &name_prefix, count_max, &mut names, progress)
                .map(|()| names)
        })
    }

    /// Removes the files of these objects. A missing one is no error.
    fn delete<'a>(&'a self, names: &'a [String]) -> AttemptFuture<'a, ()> {
        let names = names.to_vec();
        self.run_blocking("", move |disk, root, progress| {
            names
                .iter()
                .inspect(|_| progress.advance())
                .try_for_each(|name| match disk.remove_file(&root.join(name)) {
                    Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
                    outcome => outcome,
                })
        })
    }
}

/// Writes `content` durably to `path`: syncs it under the name `temp_path`, renames it, and syncs
/// the parent directories. If `private_root` is missing, it is created for its owner only.
fn write_atomically(
    disk: &dyn Disk,
    private_root: Option<&Path>,
    temp_path: &Path,
    path: &Path,
    content: &[u8],
    progress: &Progress,
) -> io::Result<()> {
    let dir = path.parent().unwrap_or(path);
    let missing_dirs = dir
        .ancestors()
        .take_while(|ancestor| !disk.exists(ancestor))
        .count();
    if let Some(root) = private_root.filter(|root| !disk.exists(root)) {
        disk.create_secret_dir(root)?;
    }
    disk.create_private_dir(dir)?;
    let file = disk.open(temp_path, OpenMode::CreateNew)?;
    for (chunk, position) in content.chunks(CHUNK_BYTES).zip((0..).step_by(CHUNK_BYTES)) {
        file.write_all_at(&[IoSlice::new(chunk)], position)?;
        file.sync_data()?;
        progress.advance();
    }
    // The loop has not synced an empty file.
    if content.is_empty() {
        file.sync_data()?;
    }

    // Drop the file from the page cache. The check of an upload then reads the disk, and old
    // records take no memory from live ones.
    file.evict();
    disk.rename(temp_path, path)?;
    let dirs_to_sync = dir
        .ancestors()
        .take(missing_dirs.max(SYNCED_ANCESTORS_MIN) + 1);
    for (depth, ancestor) in dirs_to_sync.enumerate() {
        let outcome = disk.sync_dir(ancestor);
        // This write has changed only the directories up to this depth. The others are synced in
        // case another thread has just created them.
        if depth <= missing_dirs {
            outcome?;
        }
    }
    Ok(())
}

/// Adds the object names of all files below `path` to `names`, each as `prefix/relative path`,
/// until there are `count_max`. A missing directory has none.
fn list_recursively(
    disk: &dyn Disk,
    path: &Path,
    prefix: &str,
    count_max: usize,
    names: &mut Vec<String>,
    progress: &Progress,
) -> io::Result<()> {
    progress.advance();
    let entries = match disk.read_dir(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        entries => entries?,
    };
    for entry in entries {
        let name = format!("{prefix}/{}", entry.name);
        if names.len() >= count_max {
            break;
        }
        if entry.is_dir {
            list_recursively(
                disk,
                &path.join(&entry.name),
                &name,
                count_max,
                names,
                progress,
            )?;
        } else {
            names.push(name);
        }
    }
    Ok(())
}
