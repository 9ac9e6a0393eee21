//! What Linux says about this process. Other systems have no figures.

use std::path::Path;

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
    Some(of_machine.min(container_memory_bytes(env).unwrap_or(u64::MAX)))
}

/// The memory limit of its container or systemd unit: the lowest one of its control group and of the groups above that.
#[must_use]
pub fn container_memory_bytes(env: &Env) -> Option<u64> {
    let files = memory_limit_files(&read(env, "/proc/self/cgroup")?);
    let limits = files.iter().filter_map(|file| read(env, file)?.trim().parse::<u64>().ok());

    // Without a limit, version 2 of control groups says `max`, and version 1 has a number near 2^63.
    limits.min().filter(|bytes| *bytes < 1 << 62)
}

/// The files that may have a memory limit, for lines such as `0::/a/b` (version 2) and `4:memory:/a/b` (version 1).
///
/// A container often sees its own group at the root of the mount, whatever the line says, so the root is among them.
fn memory_limit_files(groups: &str) -> Vec<String> {
    let mut files = Vec::new();
    for line in groups.lines() {
        let mut fields = line.splitn(3, ':').skip(1);
        let (mount, name) = match fields.next() {
            Some("") => ("/sys/fs/cgroup", "memory.max"),
            Some("memory") => ("/sys/fs/cgroup/memory", "memory.limit_in_bytes"),
            _ => continue,
        };

        for group in Path::new(fields.next().unwrap_or("/")).ancestors() {
            files.push(format!("{mount}{}", group.join(name).display()));
        }
    }
    files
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_are_sought_in_the_own_group_and_above() {
        assert_eq!(
            memory_limit_files(
                "5:cpu,cpuacct:/pod\n4:memory:/pod\n0::/system.slice/walser.service\n"
            ),
            [
                "/sys/fs/cgroup/memory/pod/memory.limit_in_bytes",
                "/sys/fs/cgroup/memory/memory.limit_in_bytes",
                "/sys/fs/cgroup/system.slice/walser.service/memory.max",
                "/sys/fs/cgroup/system.slice/memory.max",
                "/sys/fs/cgroup/memory.max",
            ]
        );
    }
}
