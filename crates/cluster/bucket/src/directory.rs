//! A directory as a bucket. An object is a file, which is synced under another name and then renamed.
//!
//! A crash can leave such a file. Its name begins with that of the object, so it is deleted at the same time.
//!
//! The folders below the root are private, so that other local users cannot read the records.

use std::io::{self, ErrorKind, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use env::disk::OpenMode;
use env::{Disk, Env};
use tokio::sync::Semaphore;

use crate::store::{BucketError, Fault, Request, Store, while_progressing};

/// A network file system can hang, and must not take all threads then.
const THREADS_MAX: usize = 16;
/// A file system does not show its progress inside a call. So a file is read, or written and synced, in pieces of this size.
const PIECE_BYTES: usize = 2 << 20;

/// Counts the steps that a blocking thread has finished.
#[derive(Default)]
struct Progress(AtomicU64);

impl Progress {
    fn advance(&self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

#[derive(Clone)]
pub(crate) struct Directory {
    env: Env,
    root: PathBuf,
    /// If the first write has to create `root`, only its owner may enter it.
    is_private: bool,
    threads: Arc<Semaphore>,
}

impl Directory {
    pub(crate) fn new(env: &Env, root: &str) -> Directory {
        Directory {
            env: env.clone(),
            root: root.into(),
            is_private: false,
            threads: Arc::new(Semaphore::new(THREADS_MAX)),
        }
    }

    /// Runs `work` with the path of the object `name` on a blocking thread, and classifies its error as transient or final.
    fn run<'a, T: Send + 'static>(
        &'a self,
        name: &'a str,
        work: impl FnOnce(&dyn Disk, &Path, &Progress) -> io::Result<T> + Send + 'static,
    ) -> Request<'a, T> {
        Box::pin(async move {
            let disk = self.env.disk.clone();
            let path = self.root.join(name);
            let progress = Arc::new(Progress::default());
            let reported = progress.clone();
            let working = async {
                let thread = self.threads.clone().acquire_owned().await;
                env::blocking(move || {
                    let _thread = thread;
                    work(&*disk, &path, &reported)
                })
                .await
            };

            let outcome = while_progressing(|| progress.0.load(Ordering::Relaxed), working).await?;
            outcome.map_err(io::Error::other).flatten().map_err(|error| {
                let cause = format!("{}: {error}", self.root.display());
                match error.kind() {
                    ErrorKind::NotFound => BucketError::Missing(name.to_owned()).into(),
                    ErrorKind::FileTooLarge => BucketError::Damaged(name.to_owned()).into(),
                    ErrorKind::PermissionDenied
                    | ErrorKind::ReadOnlyFilesystem
                    | ErrorKind::NotADirectory
                    | ErrorKind::IsADirectory
                    | ErrorKind::AlreadyExists
                    | ErrorKind::InvalidFilename => BucketError::Failed(cause).into(),
                    _ => Fault::Transient(cause),
                }
            })
        })
    }
}

impl Store for Directory {
    fn private(&self) -> Option<Arc<dyn Store>> {
        Some(Arc::new(Directory { is_private: true, ..self.clone() }))
    }

    fn put<'a>(&'a self, name: &'a str, content: Bytes, is_new: bool) -> Request<'a, ()> {
        let random = self.env.random.next_u64();
        let private_root = self.is_private.then(|| self.root.clone());
        let top_folder = name.split_once('/').map(|(first, _)| self.root.join(first));
        self.run(name, move |disk, path, progress| {
            if let Some(folder) = top_folder {
                // Earlier releases left its permissions to the umask. It may be missing, or belong to another node's user.
                let _ = disk.make_private(&folder);
            }

            if is_new && disk.exists(path) {
                return Ok(());
            }

            let unfinished = PathBuf::from(format!("{}.{random:016x}.tmp", path.display()));
            let outcome =
                write(disk, private_root.as_deref(), &unfinished, path, &content, progress);
            if outcome.is_err() {
                let _ = disk.remove_file(&unfinished);
            }

            // A failed write must not be reported as a missing or damaged object. Only a read can find that.
            outcome.map_err(|error| match error.kind() {
                ErrorKind::NotFound | ErrorKind::FileTooLarge => io::Error::other(error),
                _ => error,
            })
        })
    }

    fn get<'a>(&'a self, name: &'a str, bytes_max: u64) -> Request<'a, Bytes> {
        self.run(name, move |disk, path, progress| {
            let file = disk.open(path, OpenMode::Read)?;
            let len = Some(file.len()?)
                .filter(|len| *len <= bytes_max)
                .and_then(|len| len.try_into().ok());
            let mut content = vec![0; len.ok_or(ErrorKind::FileTooLarge)?];
            for (piece, position) in content.chunks_mut(PIECE_BYTES).zip((0..).step_by(PIECE_BYTES))
            {
                file.read_exact_at(piece, position)?;
                progress.advance();
            }
            Ok(content.into())
        })
    }

    fn list<'a>(&'a self, folder: &'a str, count_max: usize) -> Request<'a, Vec<String>> {
        let prefix = folder.to_owned();
        self.run(folder, move |disk, path, progress| {
            let mut names = Vec::new();
            walk(disk, path, &prefix, count_max, &mut names, progress).map(|()| names)
        })
    }

    fn delete<'a>(&'a self, names: &'a [String]) -> Request<'a, ()> {
        let names = names.to_vec();
        self.run("", move |disk, root, progress| {
            names.iter().inspect(|_| progress.advance()).try_for_each(|name| {
                match disk.remove_file(&root.join(name)) {
                    Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
                    outcome => outcome,
                }
            })
        })
    }
}

/// Writes `content` durably to `path`: syncs it under the name `unfinished`, renames it, and syncs the parent directories. If
/// `private_root` is missing, it is created for its owner only.
fn write(
    disk: &dyn Disk,
    private_root: Option<&Path>,
    unfinished: &Path,
    path: &Path,
    content: &[u8],
    progress: &Progress,
) -> io::Result<()> {
    let folder = path.parent().unwrap_or(path);
    let missing = folder.ancestors().take_while(|it| !disk.exists(it)).count();
    if let Some(root) = private_root.filter(|it| !disk.exists(it)) {
        disk.create_secret_dir(root)?;
    }
    disk.create_private_dir(folder)?;
    let file = disk.open(unfinished, OpenMode::CreateNew)?;
    for (piece, position) in content.chunks(PIECE_BYTES).zip((0..).step_by(PIECE_BYTES)) {
        file.write_all_at(&[IoSlice::new(piece)], position)?;
        file.sync_data()?;
        progress.advance();
    }
    if content.is_empty() {
        file.sync_data()?;
    }

    // Drop the file from the page cache. The check of an upload then reads the disk, and old records take no memory from live ones.
    file.evict();
    disk.rename(unfinished, path)?;
    // Another thread may have made a folder just now, and not have synced it yet.
    folder.ancestors().take(missing.max(4) + 1).enumerate().try_for_each(|(depth, it)| {
        match disk.sync_dir(it) {
            Err(_) if depth > missing => Ok(()),
            outcome => outcome,
        }
    })
}

/// Adds the names of the files below `path` to `names`, each after `prefix`, until there are `count_max`.
fn walk(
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
            walk(disk, &path.join(&entry.name), &name, count_max, names, progress)?;
        } else {
            names.push(name);
        }
    }
    Ok(())
}
