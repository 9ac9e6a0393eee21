//! The jobs of `cargo xtask ci` that run in parallel, each in a process of its own.
//!
//! Their lines mix while they run. So the end of the output repeats the last lines of each job that
//! has failed, and then only those that name a failure.

use std::collections::VecDeque;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command};
use std::sync::mpsc::{self, Receiver};
use std::time::Duration;

use anyhow::{Context, Result, ensure};

const REPEATED_LINES: usize = 80;
const FAILURE_LINES: usize = 8;
/// How long to wait for the last lines. A process that a check has left behind can keep the pipe
/// open.
const PIPE_WAIT: Duration = Duration::from_secs(2);

/// A running group of CI checks.
pub(crate) struct CiJob {
    flag: &'static str,
    process: Child,
    lines: Receiver<String>,
}

impl CiJob {
    /// Starts `cargo xtask ci FLAG` as a child process, whose checks use the binary `broker`. A
    /// thread prints its output, and keeps it for the summary of failures.
    pub(crate) fn start(flag: &'static str, niceness: &str, broker: &Path) -> Result<CiJob> {
        let (reader, writer) = std::io::pipe()?;
        let process = Command::new("nice")
            .args(["-n", niceness])
            .arg(std::env::current_exe()?)
            .args(["ci", flag])
            .env(crate::python::BINARY_VARIABLE, broker)
            .stdout(writer.try_clone()?)
            .stderr(writer)
            .spawn()
            .with_context(|| format!("cannot start `cargo xtask ci {flag}`"))?;

        let (line_sender, lines) = mpsc::channel();
        std::thread::spawn(move || {
            for line in BufReader::new(reader).split(b'\n').map_while(Result::ok) {
                let line = String::from_utf8_lossy(&line).into_owned();
                println!("{line}");
                _ = line_sender.send(line);
            }
        });
        Ok(CiJob {
            flag,
            process,
            lines,
        })
    }

    /// Waits for all jobs, and prints the last lines of each failed one again, because their output
    /// was mixed. An error names the failed jobs.
    pub(crate) fn wait_for_all(jobs: Vec<CiJob>) -> Result<()> {
        let mut failed = Vec::new();
        for CiJob {
            flag,
            mut process,
            lines,
        } in jobs
        {
            let has_passed = process.wait()?.success();
            let mut last_lines = VecDeque::new();
            while let Ok(line) = lines.recv_timeout(PIPE_WAIT) {
                last_lines.drain(..(last_lines.len() + 1).saturating_sub(REPEATED_LINES));
                last_lines.push_back(line);
            }
            failed.extend((!has_passed).then_some((flag, last_lines)));
        }

        for (flag, last_lines) in &failed {
            println!("\n== the last lines of `cargo xtask ci {flag}`");
            last_lines.iter().for_each(|line| println!("{line}"));
        }

        for (_, last_lines) in &failed {
            let failures = last_lines.iter().skip_while(|line| !names_failure(line));
            failures
                .take(FAILURE_LINES)
                .for_each(|line| println!("{line}"));
        }

        let flags = Vec::from_iter(failed.iter().map(|(flag, _)| *flag));
        ensure!(flags.is_empty(), "failed: {}", flags.join(", "));
        Ok(())
    }
}

fn names_failure(line: &str) -> bool {
    line.contains('✗') || line.contains("FAILED")
}
