//! The resource usage of a process: CPU time of all its threads, memory, threads, and open files.
//!
//! CPU time is the scheduler's run time in nanoseconds (`schedstat`), which is not rounded to clock
//! ticks. It is split into user and system time by their ratio in `stat`, whose total is less
//! precise.

use std::collections::BTreeMap;

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

use crate::machine::{read_proc_file, thread_ids};

/// Ticks per second in /proc/PID/stat. The kernel's interface fixes this value.
const TICKS_PER_SECOND: f64 = 100.0;

/// The CPU time that one or more processes have used so far.
#[derive(Clone, Debug)]
pub(crate) struct CpuClock {
    /// Nanoseconds per thread.
    threads: BTreeMap<u32, u64>,
    /// How often these threads have got a processor.
    wake_ups: u64,
    user_ticks: f64,
    system_ticks: f64,
}

/// The CPU time used between two points in time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct CpuTime {
    pub(crate) seconds: f64,
    /// The share spent in user space, from 0 to 1. The rest was spent in the kernel.
    pub(crate) user_share: f64,
    /// How often a thread got a processor.
    pub(crate) wake_ups: u64,
}

/// Memory, threads and open files of a process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Footprint {
    pub(crate) rss_mb: f64,
    /// The proportional set size, which divides shared pages among their processes.
    pub(crate) pss_mb: f64,
    pub(crate) threads: u64,
    pub(crate) descriptors: u64,
}

impl CpuClock {
    /// Reads the CPU time of all threads of a process.
    pub(crate) fn read(pid: u32) -> Result<CpuClock> {
        CpuClock::read_all(&[pid])
    }

    /// Reads the CPU time of all threads of several processes.
    pub(crate) fn read_all(pids: &[u32]) -> Result<CpuClock> {
        let mut clock = CpuClock {
            threads: BTreeMap::new(),
            wake_ups: 0,
            user_ticks: 0.0,
            system_ticks: 0.0,
        };
        for pid in pids {
            for thread in thread_ids(*pid)? {
                // A thread that has exited in the meantime has no file.
                let Ok(text) = read_proc_file(&format!("/proc/{pid}/task/{thread}/schedstat"))
                else {
                    continue;
                };
                let mut numbers = text.split_whitespace().map_while(|word| word.parse().ok());
                clock
                    .threads
                    .insert(thread, numbers.next().context("schedstat is not a number")?);
                clock.wake_ups += numbers.nth(1).unwrap_or(0);
            }

            let (user, system) = parse_stat_ticks(&read_proc_file(&format!("/proc/{pid}/stat"))?)?;
            clock.user_ticks += user;
            clock.system_ticks += system;
        }
        Ok(clock)
    }

    /// The CPU time used since `earlier`: the sum of the threads' exact run times, split into user
    /// and kernel time by the coarser tick counts.
    pub(crate) fn since(&self, earlier: &CpuClock) -> CpuTime {
        let user = self.user_ticks - earlier.user_ticks;
        let system = self.system_ticks - earlier.system_ticks;
        let nanoseconds: u64 = self
            .threads
            .iter()
            .map(|(thread, run)| run - earlier.threads.get(thread).copied().unwrap_or(0).min(*run))
            .sum();
        #[expect(clippy::cast_precision_loss, reason = "2^53 nanoseconds are 104 days")]
        let mut seconds = nanoseconds as f64 / 1e9;

        // The `schedstat` of a thread disappears when it exits. `stat` still includes its time.
        if earlier
            .threads
            .keys()
            .any(|thread| !self.threads.contains_key(thread))
        {
            seconds = seconds.max((user + system) / TICKS_PER_SECOND);
        }

        let user_share = if user + system > 0.0 {
            user / (user + system)
        } else {
            0.0
        };
        CpuTime {
            seconds,
            user_share,
            wake_ups: self.wake_ups.saturating_sub(earlier.wake_ups),
        }
    }
}

/// User and system ticks from the text of /proc/PID/stat.
fn parse_stat_ticks(stat: &str) -> Result<(f64, f64)> {
    // The program name is in parentheses and may contain anything. Start after the last closing
    // one.
    let after = stat
        .rsplit_once(')')
        .context("/proc/PID/stat has no name")?
        .1;
    let mut words = after.split_whitespace().skip(11).map(str::parse::<f64>);
    match (words.next(), words.next()) {
        (Some(Ok(user)), Some(Ok(system))) => Ok((user, system)),
        _ => anyhow::bail!("/proc/PID/stat is too short"),
    }
}

/// Reads the current footprint of several processes together.
pub(crate) fn footprint_of_all(pids: &[u32]) -> Result<Footprint> {
    pids.iter().try_fold(Footprint::default(), |total, pid| {
        let process = footprint(*pid)?;
        Ok(Footprint {
            rss_mb: total.rss_mb + process.rss_mb,
            pss_mb: total.pss_mb + process.pss_mb,
            threads: total.threads + process.threads,
            descriptors: total.descriptors + process.descriptors,
        })
    })
}

/// Reads the current footprint of a process.
pub(crate) fn footprint(pid: u32) -> Result<Footprint> {
    let rollup = read_proc_file(&format!("/proc/{pid}/smaps_rollup"))?;
    let descriptors = std::fs::read_dir(format!("/proc/{pid}/fd"))?.count();
    Ok(Footprint {
        rss_mb: parse_megabytes(&rollup, "Rss:")?,
        pss_mb: parse_megabytes(&rollup, "Pss:")?,
        threads: u64::try_from(thread_ids(pid)?.len())?,
        descriptors: u64::try_from(descriptors)?,
    })
}

/// The bytes that a process has caused to be read from disks, including read-ahead.
pub(crate) fn disk_reads(pid: u32) -> Result<u64> {
    let text = read_proc_file(&format!("/proc/{pid}/io"))?;
    let line = text
        .lines()
        .find_map(|line| line.strip_prefix("read_bytes:"));
    line.and_then(|bytes| bytes.trim().parse().ok())
        .context("/proc/PID/io has no read_bytes")
}

/// Parses a line `Name:  123 kB` into decimal megabytes.
fn parse_megabytes(rollup: &str, name: &str) -> Result<f64> {
    let kib: f64 = rollup
        .lines()
        .find_map(|line| line.strip_prefix(name))
        .and_then(|rest| rest.split_whitespace().next())
        .and_then(|number| number.parse().ok())
        .with_context(|| format!("smaps_rollup has no {name}"))?;
    Ok(kib * 1024.0 / 1e6)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn clock(threads: &[(u32, u64)], user: f64, system: f64) -> CpuClock {
        CpuClock {
            threads: threads.iter().copied().collect(),
            wake_ups: 0,
            user_ticks: user,
            system_ticks: system,
        }
    }

    #[test]
    fn cpu_time_includes_all_threads() {
        let before = clock(&[(1, 1_000_000_000), (2, 5)], 10.0, 10.0);
        let after = clock(&[(1, 2_000_000_000), (2, 5), (3, 500_000_000)], 100.0, 70.0);
        let time = after.since(&before);
        assert!((time.seconds - 1.5).abs() < 1e-9);
        assert!((time.user_share - 0.6).abs() < 1e-9);
    }

    #[test]
    fn cpu_time_includes_threads_that_exited() {
        let before = clock(&[(1, 0), (2, 0)], 0.0, 0.0);
        let after = clock(&[(1, 1_000_000_000)], 150.0, 50.0);
        assert!((after.since(&before).seconds - 2.0).abs() < 1e-9);
    }

    #[test]
    fn program_names_may_contain_parentheses() {
        let stat = "7 (a) b (c) S 1 1 1 0 -1 0 1 2 3 4 77 33 0 0 20 0 1 0 5";
        assert_eq!(parse_stat_ticks(stat).unwrap(), (77.0, 33.0));
        assert!(parse_stat_ticks("7 (a) S").is_err());
    }

    #[test]
    fn footprint_of_this_process() {
        let footprint = footprint(std::process::id()).unwrap();
        assert!(footprint.rss_mb > 0.5 && footprint.pss_mb <= footprint.rss_mb + 0.1);
        assert!(footprint.threads >= 1 && footprint.descriptors >= 3);
        super::disk_reads(std::process::id()).unwrap();
    }
}
