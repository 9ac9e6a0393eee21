//! What Linux says about this process. Other systems have no figures.

use env::Env;
use env::disk::OpenMode;

/// The resident memory of this process.
#[must_use]
pub fn resident_bytes(env: &Env) -> Option<u64> {
    bytes_in(&read(env, "/proc/self/status")?, "VmRSS:")
}

/// The memory limit of this process: that of its container, or else the memory of its machine.
#[must_use]
pub fn memory_bytes_max(env: &Env) -> Option<u64> {
    let of_machine = bytes_in(&read(env, "/proc/meminfo")?, "MemTotal:")?;
    let of_container = read(env, "/sys/fs/cgroup/memory.max").and_then(|it| it.trim().parse().ok());
    Some(of_machine.min(of_container.unwrap_or(u64::MAX)))
}

/// The number of cores that this process may use.
#[must_use]
pub fn processors() -> Option<usize> {
    std::thread::available_parallelism().ok().map(usize::from)
}

/// Reads a line such as `VmRSS: 1024 kB`.
fn bytes_in(text: &str, label: &str) -> Option<u64> {
    let kilobytes: u64 = text.split_once(label)?.1.split_whitespace().next()?.parse().ok()?;
    Some(kilobytes * 1024)
}

/// The CPU time that this process has used.
pub(crate) fn cpu_seconds(env: &Env) -> Option<f64> {
    // The fields utime and stime, which Linux gives in hundredths of a second.
    let stat = read(env, "/proc/self/stat")?;
    let ticks = stat.rsplit_once(')')?.1.split_whitespace().skip(11).take(2);
    Some(ticks.map(|it| it.parse::<f64>().ok()).sum::<Option<f64>>()? / 100.0)
}

/// The number of its open files and sockets. This blocks for a time that grows with that number.
#[must_use]
pub fn open_files(env: &Env) -> Option<usize> {
    env.disk.read_dir("/proc/self/fd".as_ref()).ok().map(|entries| entries.len())
}

/// The limit on [`open_files`].
#[must_use]
pub fn open_files_max(env: &Env) -> Option<usize> {
    let limits = read(env, "/proc/self/limits")?;
    limits.split_once("Max open files")?.1.split_whitespace().next()?.parse().ok()
}

fn read(env: &Env, path: &str) -> Option<String> {
    let mut bytes = vec![0; 4096];
    let file = env.disk.open(path.as_ref(), OpenMode::Read).ok()?;
    let len = file.read_at(&mut bytes, 0).ok()?;
    Some(String::from_utf8_lossy(bytes.get(..len)?).into_owned())
}
