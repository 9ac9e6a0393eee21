//! `cargo xtask crash`: six ways to check that crashes and disk faults lose no acknowledged record.
//!
//! Owns the list of ways. The simulated trials are tests in `crates/base/log` and
//! `crates/cluster/metadata`; the other ways are programs in `compat/faults/crash` that run the
//! release binary. Each writes its figures as JSON to `target/reliability`, from which
//! `cargo xtask reliability` makes its page.

mod trials;

use std::process::ExitCode;

use anyhow::{Result, bail};

use crate::python;

const HELP: &str = "cargo xtask crash [WAY] [ARGUMENTS]; WAY --help tells more

  kills     kill -9 of the release binary under load (the default)
  trials    the log, compaction and the metadata log on a simulated disk, by seeds; planted bugs
  calls     EIO and ENOSPC at every system call in the short life of a broker
  log-dirs  EIO at every system call on one of two log directories: the other must not notice
  damage    truncation and flipped bits in every kind of file
  power     power cut: the disk under the log directory is cloned while the broker writes (root, Linux)
";

/// Runs `cargo xtask crash`. The first argument chooses the kind of crash test, and the default is
/// `kills`.
pub(crate) fn run(arguments: &[String]) -> Result<ExitCode> {
    let (test_kind, rest) = match arguments.split_first() {
        Some((test_kind, rest)) if !test_kind.starts_with('-') => (test_kind.as_str(), rest),
        _ => ("kills", arguments),
    };
    match test_kind {
        "kills" => python::build_and_run(
            "compat/faults/crash/run.py",
            rest,
            &["--kafka", "--self-test"],
        ),
        "trials" => trials::run(rest),
        "calls" => python::build_and_run("compat/faults/crash/calls.py", rest, &[]),
        "log-dirs" => python::build_and_run("compat/faults/crash/log_dirs.py", rest, &[]),
        "damage" => python::build_and_run("compat/faults/crash/damage.py", rest, &[]),
        "power" => python::build_and_run("compat/faults/crash/power.py", rest, &[]),
        "help" => {
            print!("{HELP}");
            Ok(ExitCode::SUCCESS)
        }
        other => bail!("unknown way {other}\n\n{HELP}"),
    }
}
