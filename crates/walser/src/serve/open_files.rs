//! How many files and sockets the process may have open. Front ends take their limits on connections from that.

pub(super) fn open_files_max() -> usize {
    let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile).current;
    limit.and_then(|it| it.try_into().ok()).unwrap_or(usize::MAX)
}
