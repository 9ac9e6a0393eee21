//! The machine that runs the benchmark: its description, whether it is idle, and the assignment of
//! processes to cores.
//!
//! The description contains nothing that identifies the machine (host name, paths), because it is
//! published in a committed report.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use rustix::process::{Pid, Resource, Rlimit};
use rustix::thread::CpuSet;
use serde::{Deserialize, Serialize};

/// The core of the broker.
pub(crate) const BROKER_CORE: usize = 0;
/// The core of the load generator and the runner.
pub(crate) const GENERATOR_CORE: usize = 1;

/// What readers need to know to compare results.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Machine {
    pub(crate) cpu: String,
    pub(crate) cores: usize,
    pub(crate) memory_gib: f64,
    pub(crate) kernel: String,
    pub(crate) filesystem: String,
    pub(crate) virtual_machine: bool,
}

/// The current time. The whole runner uses this clock.
#[expect(
    clippy::disallowed_methods,
    reason = "the benchmark's own clock, outside the broker"
)]
pub(crate) fn now() -> Instant {
    Instant::now()
}

/// Describes this machine from /proc. `dir` is on the disk used for synced logs.
pub(crate) fn describe(dir: &std::path::Path) -> Result<Machine> {
    let cpuinfo = read_proc_file("/proc/cpuinfo")?;
    let cores = cpuinfo
        .lines()
        .filter(|line| line.starts_with("processor"))
        .count();
    let memory_kib: f64 = read_proc_file("/proc/meminfo")?
        .lines()
        .find_map(|line| line.strip_prefix("MemTotal:"))
        .and_then(|rest| rest.split_whitespace().next())
        .and_then(|number| number.parse().ok())
        .context("/proc/meminfo has no MemTotal")?;

    // Keep only the release number, without the suffix of the kernel's builder.
    let release = read_proc_file("/proc/sys/kernel/osrelease")?;
    let kernel = release
        .trim()
        .split('-')
        .next()
        .unwrap_or_default()
        .to_owned();
    Ok(Machine {
        cpu: cpu_model()?,
        cores,
        memory_gib: (memory_kib / 1024.0 / 1024.0 * 10.0).round() / 10.0,
        kernel,
        filesystem: filesystem(dir)?,
        virtual_machine: cpuinfo.contains(" hypervisor"),
    })
}

/// The processor model.
pub(crate) fn cpu_model() -> Result<String> {
    let cpuinfo = read_proc_file("/proc/cpuinfo")?;
    let field = |name: &str| {
        cpuinfo
            .lines()
            .find(|line| line.starts_with(name))
            .and_then(|line| line.split_once(':'))
            .map_or_else(String::new, |(_, value)| value.trim().to_owned())
    };

    // Virtual machines often hide the product name. Family and model still identify the generation.
    let name = field("model name");
    let family = field("cpu family");
    let model = field("model\t");
    Ok(format!("{name} (family {family}, model {model})"))
}

/// The type of the file system that contains `dir`: that of the longest mount point above it.
pub(crate) fn filesystem(dir: &std::path::Path) -> Result<String> {
    let dir = dir
        .canonicalize()
        .with_context(|| format!("cannot find {}", dir.display()))?;
    let mounts = read_proc_file("/proc/self/mounts")?;
    let mut best = (0, String::from("unknown"));
    for line in mounts.lines() {
        let mut words = line.split_whitespace().skip(1);
        let (Some(mount_point), Some(fs_type)) = (words.next(), words.next()) else {
            continue;
        };
        // If two mounts share a mount point, the later one is in use.
        if dir.starts_with(mount_point) && mount_point.len() >= best.0 {
            best = (mount_point.len(), fs_type.to_owned());
        }
    }
    Ok(best.1)
}

/// Load averages over 1, 5 and 15 minutes.
pub(crate) fn load_average() -> Result<[f64; 3]> {
    let text = read_proc_file("/proc/loadavg")?;
    let mut numbers = text.split_whitespace().map(str::parse::<f64>);
    let mut next = || numbers.next()?.ok();
    Ok([
        next().context("/proc/loadavg")?,
        next().context("/proc/loadavg")?,
        next().context("/proc/loadavg")?,
    ])
}

/// The share of the machine that was idle during `window`, from 0 to 1. Time taken by the host
/// (steal) does not count as idle, because it disturbs a measurement just as much.
pub(crate) fn idle_share(window: Duration) -> Result<f64> {
    let before = idle_and_total_ticks()?;
    sleep(window);
    let after = idle_and_total_ticks()?;
    let total = (after.1 - before.1).max(1.0);
    Ok((after.0 - before.0) / total)
}

/// Waits until the CPUs are idle for at least the fraction `idle_min` of the time, but not longer
/// than `timeout`. Returns the last idle fraction, which is lower after a timeout.
pub(crate) fn wait_until_idle(idle_min: f64, timeout: Duration) -> Result<f64> {
    let started_at = now();
    let mut has_reported = false;
    loop {
        let idle = idle_share(Duration::from_millis(500))?;
        if idle >= idle_min || started_at.elapsed() >= timeout {
            if idle < idle_min {
                eprintln!("    the machine is still busy ({:.0} % idle)", idle * 100.0);
            }
            return Ok(idle);
        }
        if !has_reported {
            eprintln!(
                "    waiting for the machine to be idle ({:.0} % now)",
                idle * 100.0
            );
            has_reported = true;
        }
    }
}

/// Sleeps. The runner has nothing else to do and is not part of the measurement.
pub(crate) fn sleep(time: Duration) {
    std::thread::sleep(time);
}

/// The time since boot, in seconds over all cores, that the host of a virtual machine withheld from
/// processes that were ready to run.
pub(crate) fn stolen_seconds() -> Result<f64> {
    const TICKS_PER_SECOND: f64 = 100.0;
    Ok(read_cpu_ticks()?.get(7).copied().unwrap_or(0.0) / TICKS_PER_SECOND)
}

/// The idle ticks and the total ticks since boot.
fn idle_and_total_ticks() -> Result<(f64, f64)> {
    let ticks = read_cpu_ticks()?;
    // User time already includes guest time.
    let all = ticks.iter().take(8).sum();
    let idle = ticks.get(3).copied().unwrap_or(0.0) + ticks.get(4).copied().unwrap_or(0.0);
    Ok((idle, all))
}

/// Ticks of all cores since boot: user nice system idle iowait irq softirq steal guest guest-nice.
fn read_cpu_ticks() -> Result<Vec<f64>> {
    let text = read_proc_file("/proc/stat")?;
    let line = text.lines().next().context("/proc/stat is empty")?;
    Ok(line
        .split_whitespace()
        .skip(1)
        .filter_map(|word| word.parse().ok())
        .collect())
}

/// The thread ids of a process.
pub(crate) fn thread_ids(pid: u32) -> Result<Vec<u32>> {
    let dir = format!("/proc/{pid}/task");
    let entries =
        std::fs::read_dir(&dir).with_context(|| format!("process {pid} is not running"))?;
    Ok(entries
        .filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok())
        .collect())
}

/// Pins all threads of a process to one core. Threads it creates later inherit the core.
///
/// Call this after the start. Both brokers choose their number of threads (and the JVM its garbage
/// collector) by the cores they see, and they should see all of them, as on a user's machine.
pub(crate) fn pin_process(pid: u32, core: usize) -> Result<()> {
    let mut set = CpuSet::new();
    set.set(core);
    // Done twice, because a thread may have been created between listing the threads and pinning
    // its parent.
    for _ in 0..2 {
        for thread in thread_ids(pid)? {
            let Some(thread) = i32::try_from(thread).ok().and_then(Pid::from_raw) else {
                continue;
            };
            match rustix::thread::sched_setaffinity(Some(thread), &set) {
                // The thread has exited in the meantime.
                Ok(()) | Err(rustix::io::Errno::SRCH) => {}
                Err(error) => return Err(error).context("cannot pin a thread to a core"),
            }
        }
    }
    Ok(())
}

/// Writes all dirty pages of the directory's file system to the disk.
#[expect(
    clippy::disallowed_methods,
    reason = "the benchmark's own directory, not a broker's file"
)]
pub(crate) fn sync_disk(dir: &std::path::Path) -> Result<()> {
    let dir = std::fs::File::open(dir)?;
    rustix::fs::syncfs(&dir).context("cannot sync the disk")
}

/// Gives the calling thread the lowest priority, so that it runs almost only when its core is idle.
pub(crate) fn lower_thread_priority() -> Result<()> {
    let thread = rustix::thread::gettid();
    rustix::process::setpriority_process(Some(thread), 19)
        .context("cannot lower a thread's priority")
}

/// The memory that programs can still allocate, in bytes.
pub(crate) fn available_bytes() -> Result<u64> {
    let text = read_proc_file("/proc/meminfo")?;
    let line = text
        .lines()
        .find_map(|line| line.strip_prefix("MemAvailable:"));
    let kib = line
        .and_then(|rest| rest.split_whitespace().next())
        .and_then(|kib| kib.parse().ok());
    let kib: u64 = kib.context("/proc/meminfo has no MemAvailable")?;
    Ok(kib << 10)
}

/// Pins the calling thread to one core.
pub(crate) fn pin_this_thread(core: usize) -> Result<()> {
    let mut set = CpuSet::new();
    set.set(core);
    rustix::thread::sched_setaffinity(None, &set).context("cannot pin the generator to its core")
}

/// Raises the limit on open files for this process and those it starts. Returns the new limit.
pub(crate) fn raise_open_files(desired: u64) -> Result<u64> {
    let limit = rustix::process::getrlimit(Resource::Nofile);
    let is_enough = |value: Option<u64>| value.is_none_or(|value| value >= desired);
    if is_enough(limit.current) {
        return Ok(limit.current.unwrap_or(u64::MAX));
    }

    let hard = if is_enough(limit.maximum) {
        limit.maximum
    } else {
        Some(desired)
    };
    let raised = Rlimit {
        current: Some(desired),
        maximum: hard,
    };
    if rustix::process::setrlimit(Resource::Nofile, raised).is_ok() {
        return Ok(desired);
    }

    // Only root may raise the hard limit. Go as far as it allows.
    rustix::process::setrlimit(
        Resource::Nofile,
        Rlimit {
            current: limit.maximum,
            maximum: limit.maximum,
        },
    )?;
    Ok(limit.maximum.unwrap_or(u64::MAX))
}

/// Reads a small file in /proc as text.
pub(crate) fn read_proc_file(path: &str) -> Result<String> {
    std::fs::read_to_string(path).with_context(|| format!("cannot read {path}"))
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    #[test]
    fn description_has_no_host_name() {
        let machine = super::describe(Path::new("/tmp")).unwrap();
        assert!(machine.cores >= 1);
        assert!(machine.memory_gib > 0.1);
        assert!(!machine.kernel.contains('-'));
        assert_ne!(machine.filesystem, "unknown");
    }

    #[test]
    fn pin_sets_the_core_of_a_process() {
        let mut child = std::process::Command::new("sleep")
            .arg("30")
            .spawn()
            .unwrap();
        super::pin_process(child.id(), 0).unwrap();
        let status = super::read_proc_file(&format!("/proc/{}/status", child.id())).unwrap();
        child.kill().unwrap();
        child.wait().unwrap();
        let allowed = status
            .lines()
            .find(|line| line.starts_with("Cpus_allowed_list:"))
            .unwrap();
        assert_eq!(allowed.split_whitespace().last(), Some("0"));
    }
}
