//! The calls of Linux. A hint returns nothing, because its failure does not matter.

use std::fs::File;
use std::io::{self, IoSlice, IoSliceMut};
use std::num::NonZeroU64;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::OpenOptionsExt;
use std::sync::LazyLock;

use rustix::event::{EventfdFlags, eventfd};
use rustix::fs::{Advice, AtFlags, FallocateFlags, OFlags, StatxFlags, fadvise};
use rustix::io::{Errno, ReadWriteFlags};
use rustix::net::{SendAncillaryBuffer, SendFlags};
use tokio::net::TcpStream;

/// Syncs the whole file system of a directory.
pub(crate) fn sync_file_system(dir: &File) -> io::Result<()> {
    Ok(rustix::fs::syncfs(dir)?)
}

/// Whether [`sync_file_system`] fails if a file could not be written.
pub(crate) fn file_system_sync_reports_errors() -> bool {
    static REPORTS: LazyLock<bool> = LazyLock::new(|| {
        let release = std::fs::read_to_string("/proc/sys/kernel/osrelease");
        release.is_ok_and(|release| syncfs_reports_errors(&release))
    });
    *REPORTS
}

/// Before Linux 5.8, `syncfs` fails only for a bad descriptor.
fn syncfs_reports_errors(release: &str) -> bool {
    let mut numbers = release
        .split(|c: char| !c.is_ascii_digit())
        .map(str::parse::<u32>);
    match (numbers.next(), numbers.next()) {
        (Some(Ok(major)), Some(Ok(minor))) => (major, minor) >= (5, 8),
        _ => false,
    }
}

/// Reads only what is in the page cache.
pub(crate) fn read_cached(file: &File, bytes: &mut [u8], position: u64) -> Result<usize, Errno> {
    rustix::io::preadv2(
        file,
        &mut [IoSliceMut::new(bytes)],
        position,
        ReadWriteFlags::NOWAIT,
    )
}

pub(crate) fn disable_read_ahead(file: &File) {
    let _ = fadvise(file, 0, None, Advice::Random);
}

pub(crate) fn prefetch(file: &File, position: u64, len: u64) {
    let _ = fadvise(file, position, NonZeroU64::new(len), Advice::WillNeed);
}

/// Asks the kernel to drop a range of the file from the page cache. A `len` of 0 reaches to the end
/// of the file.
pub(crate) fn evict(file: &File, position: u64, len: u64) {
    let _ = fadvise(file, position, NonZeroU64::new(len), Advice::DontNeed);
}

pub(crate) fn allocate(file: &File, position: u64, len: u64) -> io::Result<()> {
    match rustix::fs::fallocate(file, FallocateFlags::KEEP_SIZE, position, len) {
        Ok(()) | Err(Errno::OPNOTSUPP | Errno::NOSYS) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// The file's creation time in nanoseconds since 1970, or `None` if the file system does not store
/// it.
pub(crate) fn created_ns(file: &File) -> Option<i128> {
    let stat = rustix::fs::statx(file, "", AtFlags::EMPTY_PATH, StatxFlags::BTIME).ok()?;
    let created =
        i128::from(stat.stx_btime.tv_sec) * 1_000_000_000 + i128::from(stat.stx_btime.tv_nsec);
    StatxFlags::from_bits_retain(stat.stx_mask)
        .contains(StatxFlags::BTIME)
        .then_some(created)
}

/// Makes writes to an open file bypass the page cache.
pub(crate) fn enable_direct_io(file: &File) -> io::Result<()> {
    let flags = rustix::fs::fcntl_getfl(file)?;
    Ok(rustix::fs::fcntl_setfl(file, flags | OFlags::DIRECT)?)
}

/// Makes writes to an open file use the page cache again.
pub(crate) fn disable_direct_io(file: &File) -> io::Result<()> {
    let flags = rustix::fs::fcntl_getfl(file)?;
    Ok(rustix::fs::fcntl_setfl(file, flags - OFlags::DIRECT)?)
}

/// Opens the same file again to read it past the page cache. This works even if it has been
/// renamed.
#[expect(
    clippy::disallowed_methods,
    reason = "env may call the operating system"
)]
pub(crate) fn reopen_direct(file: &File) -> io::Result<File> {
    let flags = i32::try_from(OFlags::DIRECT.bits()).map_err(io::Error::other)?;
    let name = format!("/proc/self/fd/{}", file.as_raw_fd());
    File::options().read(true).custom_flags(flags).open(name)
}

/// Writes, and lets the kernel hold back an incomplete packet.
pub(crate) fn send_more(stream: &TcpStream, parts: &[IoSlice<'_>]) -> io::Result<usize> {
    let flags = SendFlags::MORE | SendFlags::NOSIGNAL;
    Ok(rustix::net::sendmsg(
        stream,
        parts,
        &mut SendAncillaryBuffer::default(),
        flags,
    )?)
}

pub(crate) fn send_file(
    stream: &TcpStream,
    file: BorrowedFd<'_>,
    mut position: u64,
    len: usize,
) -> io::Result<usize> {
    Ok(rustix::fs::sendfile(
        stream,
        file,
        Some(&mut position),
        len,
    )?)
}

pub(crate) fn limit_unsent(socket: &impl AsFd, bytes: u32) {
    let _ = socket2::SockRef::from(socket).set_tcp_notsent_lowat(bytes);
}

/// Fills `bytes` from the kernel's random number generator, and retries after short reads and
/// interruptions.
pub(crate) fn fill_random(mut bytes: &mut [u8]) -> io::Result<()> {
    while !bytes.is_empty() {
        match rustix::rand::getrandom(&mut *bytes, rustix::rand::GetRandomFlags::empty()) {
            Ok(filled) => bytes = &mut bytes[filled..],
            Err(Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

pub(crate) fn event_fd() -> io::Result<OwnedFd> {
    Ok(eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?)
}

pub(crate) fn lower_thread_priority() {
    // On Linux this affects only the calling thread, not the process.
    let _ = rustix::process::setpriority_process(None, 19);
}

/// Switches off transparent huge pages for the whole process from now on.
///
/// With huge pages, the first byte used of 2 MB makes all of it resident. An idle broker used 9 MB
/// more memory with them, one with 10,000 partitions 35 MB more, and neither was faster. The
/// allocator does not request them (feature `no_thp`), but some machines use them for every
/// process.
pub fn refuse_huge_pages() -> io::Result<()> {
    Ok(rustix::thread::disable_transparent_huge_pages(true)?)
}

#[cfg(test)]
mod tests {
    #[test]
    fn syncfs_is_trusted_from_linux_5_8_on() {
        for release in ["5.8.0", "5.10.0-28-amd64\n", "6.1-rc1", "10.0.1"] {
            assert!(super::syncfs_reports_errors(release), "{release}");
        }
        for release in [
            "5.7.19",
            "5.4.0-150-generic",
            "4.18.0-513.el8.x86_64",
            "6",
            "unknown",
            "",
        ] {
            assert!(!super::syncfs_reports_errors(release), "{release}");
        }
    }

    #[test]
    fn huge_pages_are_off_in_the_process() {
        super::refuse_huge_pages().unwrap();
        assert_eq!(
            rustix::thread::transparent_huge_pages_are_disabled(),
            Ok(true)
        );
    }
}
