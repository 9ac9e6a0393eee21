//! The parts of `cargo xtask ci` that run side by side, each in a process of its own.
//!
//! Their lines mix while they run. So the end of the output repeats the last lines of each part that has failed.

use std::collections::VecDeque;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command};
use std::sync::mpsc::{self, Receiver};
use std::time::Duration;

use anyhow::{Context, Result, ensure};

const REPEATED_LINES: usize = 80;
/// How long to wait for the last lines. A process that a check has left behind can keep the pipe open.
const PIPE_WAIT: Duration = Duration::from_secs(2);

/// A running part.
pub(crate) struct Part {
    flag: &'static str,
    process: Child,
    lines: Receiver<String>,
}

impl Part {
    /// Starts `cargo xtask ci FLAG`. Its checks start `broker`.
    pub(crate) fn start(flag: &'static str, niceness: &str, broker: &Path) -> Result<Part> {
        let (output, input) = std::io::pipe()?;
        let process = Command::new("nice")
            .args(["-n", niceness])
            .arg(std::env::current_exe()?)
            .args(["ci", flag])
            .env(crate::python::BINARY_VARIABLE, broker)
            .stdout(input.try_clone()?)
            .stderr(input)
            .spawn()
            .with_context(|| format!("cannot start `cargo xtask ci {flag}`"))?;

        let (keep, lines) = mpsc::channel();
        std::thread::spawn(move || {
            for line in BufReader::new(output).split(b'\n').map_while(Result::ok) {
                let line = String::from_utf8_lossy(&line).into_owned();
                println!("{line}");
                _ = keep.send(line);
            }
        });
        Ok(Part { flag, process, lines })
    }

    /// Waits for all of them. An error names those that have failed.
    pub(crate) fn finish(parts: Vec<Part>) -> Result<()> {
        let mut failed = Vec::new();
        for Part { flag, mut process, lines } in parts {
            let has_passed = process.wait()?.success();
            let mut last = VecDeque::new();
            while let Ok(line) = lines.recv_timeout(PIPE_WAIT) {
                last.drain(..(last.len() + 1).saturating_sub(REPEATED_LINES));
                last.push_back(line);
            }
            failed.extend((!has_passed).then_some((flag, last)));
        }

        for (flag, last) in &failed {
            println!("\n== the last lines of `cargo xtask ci {flag}`");
            last.iter().for_each(|line| println!("{line}"));
        }

        let flags = Vec::from_iter(failed.iter().map(|it| it.0));
        ensure!(flags.is_empty(), "failed: {}", flags.join(", "));
        Ok(())
    }
}
