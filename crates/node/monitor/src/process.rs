//! What Linux says about this process. Other systems have no statistics.

use std::path::Path;

use env::Env;
use env::disk::OpenMode;

/// The resident memory of this process.
#[must_use]
pub fn resident_bytes(env: &Env) -> Option<u64> {
    parse_memory_field(&read_kernel_file(env, "/proc/self/status")?, "VmRSS:")
}

/// The memory limit of this process: that of its container, or else the memory of its machine.
#[must_use]
pub fn memory_bytes_max(env: &Env) -> Option<u64> {
    let machine_bytes = parse_memory_field(&read_kernel_file(env, "/proc/meminfo")?, "MemTotal:")?;
    Some(machine_bytes.min(container_memory_bytes(env).unwrap_or(u64::MAX)))
}

/// The memory limit of this process's container or systemd unit: the lowest one of its control
/// group and of the groups above that. `None` without a limit.
#[must_use]
pub fn container_memory_bytes(env: &Env) -> Option<u64> {
    let files = memory_limit_files(&read_kernel_file(env, "/proc/self/cgroup")?);
    let limits = files
        .iter()
        .filter_map(|file| read_kernel_file(env, file)?.trim().parse::<u64>().ok());

    // Without a limit, version 2 of control groups says `max`, and version 1 has a number near
    // 2^63.
    limits.min().filter(|bytes| *bytes < 1 << 62)
}

/// The files that may have a memory limit for this process. `cgroups` is the content of
/// `/proc/self/cgroup`, with lines such as `0::/a/b` (version 2) and `4:memory:/a/b` (version 1).
///
/// A container often sees its own group at the root of the mount, whatever the line says, so the
/// root is among them.
fn memory_limit_files(cgroups: &str) -> Vec<String> {
    let mut files = Vec::new();
    for line in cgroups.lines() {
        let mut fields = line.splitn(3, ':').skip(1);
        let (mount, file_name) = match fields.next() {
            Some("") => ("/sys/fs/cgroup", "memory.max"),
            Some("memory") => ("/sys/fs/cgroup/memory", "memory.limit_in_bytes"),
            _ => continue,
        };

        for cgroup in Path::new(fields.next().unwrap_or("/")).ancestors() {
            files.push(format!("{mount}{}", cgroup.join(file_name).display()));
        }
    }
    files
}

/// The number of cores that this process may use.
#[must_use]
pub fn available_cores() -> Option<usize> {
    std::thread::available_parallelism().ok().map(usize::from)
}

/// The number of bytes after `label` in a line such as `VmRSS: 1024 kB`.
fn parse_memory_field(text: &str, label: &str) -> Option<u64> {
    let kilobytes: u64 = text
        .split_once(label)?
        .1
        .split_whitespace()
        .next()?
        .parse()
        .ok()?;
    Some(kilobytes * 1024)
}

/// The CPU time that this process has used.
pub(crate) fn cpu_seconds(env: &Env) -> Option<f64> {
    // The fields utime and stime, which Linux gives in hundredths of a second.
    let stat = read_kernel_file(env, "/proc/self/stat")?;
    let ticks = stat.rsplit_once(')')?.1.split_whitespace().skip(11).take(2);
    Some(
        ticks
            .map(|field| field.parse::<f64>().ok())
            .sum::<Option<f64>>()?
            / 100.0,
    )
}

/// The number of its open files and sockets. This blocks for a time that grows with that number.
#[must_use]
pub fn open_files(env: &Env) -> Option<usize> {
    env.disk
        .read_dir("/proc/self/fd".as_ref())
        .ok()
        .map(|entries| entries.len())
}

/// The limit on [`open_files`].
#[must_use]
pub fn open_files_max(env: &Env) -> Option<usize> {
    let limits = read_kernel_file(env, "/proc/self/limits")?;
    limits
        .split_once("Max open files")?
        .1
        .split_whitespace()
        .next()?
        .parse()
        .ok()
}

/// The first 4 KiB of a file of the kernel, as text.
fn read_kernel_file(env: &Env, path: &str) -> Option<String> {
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
