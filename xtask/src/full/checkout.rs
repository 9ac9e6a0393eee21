//! Asks git which code a check runs on. Files that checks write do not count as changes.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};

use super::record::PAGE;
use crate::python::BINARY_VARIABLE;

const WRITTEN_BY_CHECKS: [&str; 4] = [
    PAGE,
    "docs/results",
    "docs/compatibility.md",
    "docs/contract.md",
];

/// The current commit, with a `+` if there are uncommitted changes or `XTASK_BINARY` names another
/// broker.
pub(super) fn current_commit(root: &Path) -> Result<String> {
    let head = output(git(root).args(["rev-parse", "--short=8", "HEAD"]))?;
    let is_exact = matches_commit(root, &head) && std::env::var_os(BINARY_VARIABLE).is_none();
    Ok(if is_exact { head } else { format!("{head}+") })
}

/// Whether the working tree equals `commit`, apart from the files that checks write. False for a
/// commit that git does not know, such as one with a `+`.
pub(super) fn matches_commit(root: &Path, commit: &str) -> bool {
    let lists_nothing = |arguments: &[&str]| {
        let ignored = WRITTEN_BY_CHECKS.map(|path| format!(":!{path}"));
        output(git(root).args(arguments).arg("--").args(ignored)).is_ok_and(|list| list.is_empty())
    };

    lists_nothing(&["diff", "--name-only", "--end-of-options", commit])
        && lists_nothing(&["ls-files", "--others", "--exclude-standard"])
}

/// The time in UTC, as the record has it.
pub(super) fn utc_now() -> Result<String> {
    output(Command::new("date").args(["-u", "+%Y-%m-%d %H:%M"]))
}

fn git(root: &Path) -> Command {
    let mut git = Command::new("git");
    git.current_dir(root);
    git
}

fn output(command: &mut Command) -> Result<String> {
    let result = command
        .output()
        .with_context(|| format!("cannot start {command:?}"))?;
    ensure!(
        result.status.success(),
        "{command:?}: {}",
        String::from_utf8_lossy(&result.stderr)
    );
    Ok(String::from_utf8_lossy(&result.stdout).trim().to_owned())
}
