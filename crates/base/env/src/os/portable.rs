//! The portable form of the calls that only Linux has. It uses what every Unix has, and its hints
//! do nothing.
//!
//! On macOS, the syncs of the standard library use `F_FULLFSYNC`, which also empties the cache of
//! the drive.
//!
//! It is meant for development. A restored directory can keep its creation time, and then passes
//! for the original.
#![expect(
    clippy::disallowed_methods,
    reason = "env may call the operating system"
)]

use std::fs::File;
use std::io::{self, ErrorKind, IoSlice, Read};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::OnceLock;
use std::time::UNIX_EPOCH;

use rustix::io::Errno;
use tokio::net::TcpStream;

/// The bytes that are copied from a file to a socket at a time.
const COPY_BYTES: usize = 64 * 1024;

pub(crate) fn event_fd() -> io::Result<OwnedFd> {
    Err(ErrorKind::Unsupported.into())
}

/// Does nothing, so the caller syncs file by file.
pub(crate) fn sync_file_system(_dir: &File) -> io::Result<()> {
    Ok(())
}

pub(crate) fn file_system_sync_reports_errors() -> bool {
    false
}

pub(crate) fn read_cached(_: &File, _: &mut [u8], _position: u64) -> Result<usize, Errno> {
    Err(Errno::NOSYS)
}

pub(crate) fn disable_read_ahead(_: &File) {}

pub(crate) fn prefetch(_: &File, _position: u64, _len: u64) {}

pub(crate) fn evict(_: &File, _position: u64, _len: u64) {}

pub(crate) fn allocate(_: &File, _position: u64, _len: u64) -> io::Result<()> {
    Ok(())
}

pub(crate) fn created_ns(file: &File) -> Option<i128> {
    let since_1970 = file
        .metadata()
        .ok()?
        .created()
        .ok()?
        .duration_since(UNIX_EPOCH)
        .ok()?;
    since_1970.as_nanos().try_into().ok()
}

pub(crate) fn enable_direct_io(_: &File) -> io::Result<()> {
    Err(ErrorKind::Unsupported.into())
}

pub(crate) fn disable_direct_io(_: &File) -> io::Result<()> {
    Err(ErrorKind::Unsupported.into())
}

pub(crate) fn reopen_direct(_: &File) -> io::Result<File> {
    Err(ErrorKind::Unsupported.into())
}

pub(crate) fn send_more(stream: &TcpStream, parts: &[IoSlice<'_>]) -> io::Result<usize> {
    stream.try_write_vectored(parts)
}

/// Stands in for `sendfile`: copies one chunk of a file through a buffer to the socket. Returns the
/// bytes sent.
pub(crate) fn send_file(
    stream: &TcpStream,
    file: BorrowedFd<'_>,
    position: u64,
    len: usize,
) -> io::Result<usize> {
    let mut bytes = vec![0; len.min(COPY_BYTES)];
    let read_len = rustix::io::pread(file, &mut bytes, position)?;
    stream.try_write(&bytes[..read_len])
}

pub(crate) fn limit_unsent(_: &impl AsFd, _bytes: u32) {}

pub(crate) fn fill_random(bytes: &mut [u8]) -> io::Result<()> {
    // It stays open, so that random numbers still come when the process has no descriptor left.
    static SOURCE: OnceLock<io::Result<File>> = OnceLock::new();
    let source = SOURCE.get_or_init(|| File::open("/dev/urandom"));
    source.as_ref().map_err(io::Error::kind)?.read_exact(bytes)
}

/// Does nothing, because `setpriority` would slow the whole process down.
pub(crate) fn lower_thread_priority() {}

/// Does nothing: only Linux has transparent huge pages.
pub fn refuse_huge_pages() -> io::Result<()> {
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::fd::AsFd;

    use tokio::io::AsyncReadExt;

    use super::*;

    fn folder(name: &str) -> std::path::PathBuf {
        let path =
            std::env::temp_dir().join(format!("walser-portable-{}-{name}", std::process::id()));
        std::fs::create_dir_all(&path).unwrap();
        path
    }

    #[tokio::test]
    async fn a_part_of_a_file_reaches_the_peer() {
        let root = folder("send");
        std::fs::write(root.join("file"), "0123456789").unwrap();
        let file = File::open(root.join("file")).unwrap();
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let near = TcpStream::connect(listener.local_addr().unwrap())
            .await
            .unwrap();
        let mut text = String::new();
        near.writable().await.unwrap();
        assert_eq!(send_more(&near, &[IoSlice::new(b"head ")]).unwrap(), 5);
        assert_eq!(send_file(&near, file.as_fd(), 3, 4).unwrap(), 4);

        drop(near);
        listener
            .accept()
            .await
            .unwrap()
            .0
            .read_to_string(&mut text)
            .await
            .unwrap();
        assert_eq!(text, "head 3456");
        std::fs::remove_dir_all(root).unwrap();
    }
}
