//! Keeps a bucket in step with an export's directory, which then has an empty placeholder file for
//! each object.
//!
//! The bucket is the only state. It has no rename, so an object `_begun` says that all partitions
//! have their first bookmark.

use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};

use bucket::{Bucket, BucketError};
use env::Disk;
use env::disk::OpenMode;
use tokio::runtime::Runtime;

const INITIALIZED_MARKER: &str = "_begun";
/// One request carries a file.
const FILE_BYTES_MAX: u64 = 1 << 30;

pub(crate) struct BucketSync {
    bucket: Bucket,
    disk: Arc<dyn Disk>,
    /// The directory that stands for the bucket's prefix.
    root: PathBuf,
    /// A separate runtime, because the export's threads block while they wait for its requests.
    runtime: Option<Runtime>,
}

impl BucketSync {
    pub(crate) fn new(
        bucket: &Bucket,
        disk: &Arc<dyn Disk>,
        root: &Path,
    ) -> io::Result<BucketSync> {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()?;
        Ok(BucketSync {
            bucket: bucket.clone(),
            disk: disk.clone(),
            root: root.to_owned(),
            runtime: Some(runtime),
        })
    }

    /// Runs a bucket request for the object that the local `path` stands for, and blocks until it
    /// completes.
    fn run_blocking<T: Send + 'static, F>(
        &self,
        path: &Path,
        request: impl FnOnce(Bucket, String) -> F,
    ) -> io::Result<T>
    where
        F: Future<Output = Result<T, BucketError>> + Send + 'static,
    {
        let name = path
            .strip_prefix(&self.root)
            .map_err(io::Error::other)?
            .to_string_lossy()
            .into_owned();
        let (sender, receiver) = mpsc::channel();
        let request = request(self.bucket.clone(), name);
        let _entered = self.runtime.as_ref().map(Runtime::enter);
        env::spawn(async move { drop(sender.send(request.await)) });
        receiver
            .recv()
            .map_err(io::Error::other)?
            .map_err(io::Error::other)
    }

    /// Creates an empty local file for each bucket object under the topic's directory `dir`. The
    /// export finds its position from these file names.
    ///
    /// A first run stores one `.empty` object with the start offset of each partition, and then a
    /// marker object. If only `.empty` objects exist, that run was interrupted, and this deletes
    /// them.
    pub(crate) fn create_placeholders(&self, dir: &Path) -> io::Result<()> {
        let names = self.run_blocking(dir, async |bucket, name| {
            bucket.list(&name, usize::MAX).await
        })?;
        if names.iter().all(|name| name.ends_with(".empty")) {
            // An earlier run has not recorded the start of all partitions.
            return self.run_blocking(dir, async move |bucket, _| bucket.delete(&names).await);
        }

        // The names come from the bucket, so none may lead outside `dir`.
        for path in names
            .iter()
            .filter(|name| !name.split('/').any(|part| part == ".."))
            .map(|name| self.root.join(name))
            .filter(|path| path.starts_with(dir))
        {
            if let Some(partition_dir) = path.parent().filter(|parent| parent.parent() == Some(dir))
            {
                self.disk.create_dir_all(partition_dir)?;
                self.disk.open(&path, OpenMode::Create)?;
            }
        }
        Ok(())
    }

    /// Stores an empty object.
    pub(crate) fn put_empty(&self, path: &Path) -> io::Result<()> {
        self.run_blocking(path, async |bucket, name| {
            bucket.put(&name, Vec::new().into()).await
        })
    }

    /// Stores the first bookmarks of a topic, and then `_begun`, so that the next run uses all of
    /// them or none.
    pub(crate) fn initialize(
        &self,
        dir: &Path,
        mut bookmarks: impl Iterator<Item = PathBuf>,
    ) -> io::Result<()> {
        bookmarks
            .try_for_each(|path| self.put_empty(&path))
            .and_then(|()| self.put_empty(&dir.join(INITIALIZED_MARKER)))
    }

    /// Uploads the local `file` as the bucket object that the local `path` stands for. Then empties
    /// `file`, since only its name is still needed. Fails if the object exists.
    pub(crate) fn upload_file(&self, file: &Path, path: &Path) -> io::Result<()> {
        let content = self.disk.read(file, FILE_BYTES_MAX)?;
        if !self.run_blocking(path, async |bucket, name| {
            bucket.put_if_absent(&name, content.into()).await
        })? {
            return Err(io::Error::other(format!(
                "{} exists already; another export may be running",
                path.display()
            )));
        }
        self.disk.open(file, OpenMode::Write)?.set_len(0)
    }

    /// Downloads the object for `path` into its empty local file, calls `read`, and empties the
    /// file again.
    pub(crate) fn with_downloaded<T>(
        &self,
        path: &Path,
        read: impl FnOnce() -> io::Result<T>,
    ) -> io::Result<T> {
        let content = self.run_blocking(path, async |bucket, name| {
            bucket.get(&name, FILE_BYTES_MAX).await
        })?;
        let file = self.disk.open(path, OpenMode::Write)?;
        file.write_all_at(&[IoSlice::new(&content)], 0)?;
        let outcome = read();
        file.set_len(0).and(outcome)
    }

    pub(crate) fn remove(&self, path: &Path) -> io::Result<()> {
        self.run_blocking(path, async |bucket, name| bucket.delete(&[name]).await)
    }
}

impl Drop for BucketSync {
    fn drop(&mut self) {
        // A plain drop waits, which a task must not.
        self.runtime
            .take()
            .into_iter()
            .for_each(Runtime::shutdown_background);
    }
}
