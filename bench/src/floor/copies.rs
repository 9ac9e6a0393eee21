//! The floor of a cluster: a leader passes batches on, and every process writes and syncs them.
//!
//! A round has everything that the leader has received since the last one. The leader sends it to the
//! followers, syncs its own copy meanwhile, and then waits for one byte from each. All write past the page cache
//! into a file that has its blocks already, which is the fastest way to a disk.
#![expect(clippy::disallowed_methods, reason = "the floor server is not part of the broker")]

use std::fs::File;
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use env::disk::PAGE_BYTES;
use rustix::fs::OFlags;

/// The size at which the file is overwritten from its start.
const FILE_BYTES: usize = 16 << 20;
/// A round begins with its length.
const HEAD_LEN: usize = 4;

/// The leader's side.
#[derive(Debug)]
pub(super) struct Copies {
    file: SyncedFile,
    followers: Vec<TcpStream>,
    round: Vec<u8>,
}

impl Copies {
    pub(super) fn connect(dir: &Path, followers: &[SocketAddr]) -> io::Result<Copies> {
        let connect = |address| {
            let stream = TcpStream::connect(address)?;
            stream.set_nodelay(true).map(|()| stream)
        };
        let followers = followers.iter().map(connect).collect::<io::Result<_>>()?;
        Ok(Copies { file: SyncedFile::create(dir)?, followers, round: vec![0; HEAD_LEN] })
    }

    /// Adds a request to the next round.
    pub(super) fn add(&mut self, request: &[u8]) {
        self.round.extend_from_slice(request);
    }

    /// Returns once every process has the round on its disk.
    pub(super) fn commit(&mut self) -> io::Result<()> {
        let len = self.round.len() - HEAD_LEN;
        if len == 0 {
            return Ok(());
        }

        let head = u32::try_from(len).map_err(io::Error::other)?.to_be_bytes();
        self.round[..HEAD_LEN].copy_from_slice(&head);
        self.followers.iter_mut().try_for_each(|it| it.write_all(&self.round))?;
        self.file.pages(len).copy_from_slice(&self.round[HEAD_LEN..]);
        self.file.sync(len)?;
        self.round.truncate(HEAD_LEN);
        self.followers.iter_mut().try_for_each(|it| it.read_exact(&mut [0]))
    }
}

/// Runs a follower, which serves one connection after the other.
///
/// # Errors
/// If the listener or the disk fails.
pub fn follow(listener: &TcpListener, dir: &Path) -> io::Result<()> {
    let mut file = SyncedFile::create(dir)?;
    loop {
        let (mut leader, _) = listener.accept()?;
        leader.set_nodelay(true)?;
        let mut head = [0; HEAD_LEN];
        while leader.read_exact(&mut head).is_ok() {
            let len = u32::from_be_bytes(head) as usize;
            leader.read_exact(file.pages(len))?;
            file.sync(len)?;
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
    fn create(dir: &Path) -> io::Result<SyncedFile> {
        std::fs::create_dir_all(dir)?;
        let file = File::create(dir.join("synced"))?;
        // A file system without direct writes takes them through the page cache.
        let _ = rustix::fs::fcntl_setfl(&file, OFlags::DIRECT);
        let mut file = SyncedFile { file, position: 0, memory: Vec::new() };
        file.sync(FILE_BYTES).map(|()| file)
    }

    /// The memory for the next write, which begins at a page.
    fn pages(&mut self, len: usize) -> &mut [u8] {
        self.memory.resize(self.memory.len().max(len + 2 * PAGE_BYTES), 0);
        let skip = self.memory.as_ptr().align_offset(PAGE_BYTES);
        &mut self.memory[skip..skip + len]
    }

    /// Writes and syncs the first `len` bytes of [`SyncedFile::pages`].
    fn sync(&mut self, len: usize) -> io::Result<()> {
        self.pages(len);
        let skip = self.memory.as_ptr().align_offset(PAGE_BYTES);
        let len = len.next_multiple_of(PAGE_BYTES);
        if self.position + len > FILE_BYTES {
            self.position = 0;
        }
        self.file.write_all_at(&self.memory[skip..skip + len], self.position as u64)?;
        self.position += len;
        self.file.sync_data()
    }
}
