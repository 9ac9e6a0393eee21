//! The floor of a cluster: a leader passes batches on, and every process writes and syncs them.
//!
//! A group has all requests that the leader has received since the last one. The leader sends it to
//! the followers, syncs its own copy meanwhile, and then waits for one byte from each. All write
//! past the page cache into a file that has its blocks already, which is the fastest way to a disk.
#![expect(
    clippy::disallowed_methods,
    reason = "the floor server is not part of the broker"
)]

use std::fs::File;
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use env::disk::PAGE_BYTES;
use rustix::fs::OFlags;

/// The size at which the file is overwritten from its start.
const FILE_BYTES: usize = 16 << 20;
/// A group of requests begins with its length.
const HEAD_LEN: usize = 4;

/// The leader's side.
#[derive(Debug)]
pub(super) struct Replicator {
    file: SyncedFile,
    followers: Vec<TcpStream>,
    pending: Vec<u8>,
}

impl Replicator {
    pub(super) fn connect(dir: &Path, followers: &[SocketAddr]) -> io::Result<Replicator> {
        let connect = |address| {
            let stream = TcpStream::connect(address)?;
            stream.set_nodelay(true).map(|()| stream)
        };
        let followers = followers.iter().map(connect).collect::<io::Result<_>>()?;
        Ok(Replicator {
            file: SyncedFile::create(dir)?,
            followers,
            pending: vec![0; HEAD_LEN],
        })
    }

    /// Adds a request to the next commit.
    pub(super) fn add(&mut self, request: &[u8]) {
        self.pending.extend_from_slice(request);
    }

    /// Sends the pending requests to all followers, syncs them locally meanwhile, and waits for
    /// each follower's one-byte acknowledgement.
    pub(super) fn commit(&mut self) -> io::Result<()> {
        let len = self.pending.len() - HEAD_LEN;
        if len == 0 {
            return Ok(());
        }

        let length_prefix = u32::try_from(len).map_err(io::Error::other)?.to_be_bytes();
        self.pending[..HEAD_LEN].copy_from_slice(&length_prefix);
        self.followers
            .iter_mut()
            .try_for_each(|follower| follower.write_all(&self.pending))?;
        self.file
            .aligned_buffer(len)
            .copy_from_slice(&self.pending[HEAD_LEN..]);
        self.file.write_and_sync(len)?;
        self.pending.truncate(HEAD_LEN);
        self.followers
            .iter_mut()
            .try_for_each(|follower| follower.read_exact(&mut [0]))
    }
}

/// Runs a follower of the baseline server: writes and syncs each length-prefixed chunk from the
/// leader, and acknowledges it with one byte.
///
/// # Errors
/// If the listener or the disk fails.
pub fn follow(listener: &TcpListener, dir: &Path) -> io::Result<()> {
    let mut file = SyncedFile::create(dir)?;
    loop {
        let (mut leader, _) = listener.accept()?;
        leader.set_nodelay(true)?;
        let mut length_prefix = [0; HEAD_LEN];
        while leader.read_exact(&mut length_prefix).is_ok() {
            let len = u32::from_be_bytes(length_prefix) as usize;
            leader.read_exact(file.aligned_buffer(len))?;
            file.write_and_sync(len)?;
            leader.write_all(&[1])?;
        }
    }
}

#[derive(Debug)]
struct SyncedFile {
    file: File,
    position: usize,
    memory: Vec<u8>,
}

impl SyncedFile {
    /// Creates a file for direct I/O, and writes it once in full, so that later syncs need not
    /// allocate blocks.
    fn create(dir: &Path) -> io::Result<SyncedFile> {
        std::fs::create_dir_all(dir)?;
        let file = File::create(dir.join("synced"))?;
        // A file system without direct writes takes them through the page cache.
        let _ = rustix::fs::fcntl_setfl(&file, OFlags::DIRECT);
        let mut file = SyncedFile {
            file,
            position: 0,
            memory: Vec::new(),
        };
        file.write_and_sync(FILE_BYTES).map(|()| file)
    }

    /// A page-aligned buffer of `len` bytes for the next write.
    fn aligned_buffer(&mut self, len: usize) -> &mut [u8] {
        self.memory
            .resize(self.memory.len().max(len + 2 * PAGE_BYTES), 0);
        let skip = self.memory.as_ptr().align_offset(PAGE_BYTES);
        &mut self.memory[skip..skip + len]
    }

    /// Writes and syncs the first `len` bytes of [`SyncedFile::aligned_buffer`], rounded up to
    /// whole pages. Wraps around at the file's end.
    fn write_and_sync(&mut self, len: usize) -> io::Result<()> {
        // Makes sure that the buffer is large enough.
        self.aligned_buffer(len);
        let padding = self.memory.as_ptr().align_offset(PAGE_BYTES);
        let len = len.next_multiple_of(PAGE_BYTES);
        if self.position + len > FILE_BYTES {
            self.position = 0;
        }
        self.file
            .write_all_at(&self.memory[padding..padding + len], self.position as u64)?;
        self.position += len;
        self.file.sync_data()
    }
}
