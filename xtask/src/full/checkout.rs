//! Asks git which code a check runs on. Files that checks write do not count as changes.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};

use super::record::PAGE;
use crate::python::BINARY_VARIABLE;

const WRITTEN_BY_CHECKS: [&str; 4] =
    [PAGE, "docs/results", "docs/compatibility.md", "docs/contract.md"];

/// The current commit, with a `+` if a check would run something else.
pub(super) fn commit(root: &Path) -> Result<String> {
    let head = output(git(root).args(["rev-parse", "--short=8", "HEAD"]))?;
    let is_exact = has_code_of(root, &head) && std::env::var_os(BINARY_VARIABLE).is_none();
    Ok(if is_exact { head } else { format!("{head}+") })
}

/// Whether the files are those of `commit`. False for a commit that git does not know, such as one with a `+`.
pub(super) fn has_code_of(root: &Path, commit: &str) -> bool {
    let lists_nothing = |arguments: &[&str]| {
        let ignored = WRITTEN_BY_CHECKS.map(|path| format!(":!{path}"));
        output(git(root).args(arguments).arg("--").args(ignored)).is_ok_and(|list| list.is_empty())
    };

    lists_nothing(&["diff", "--name-only", "--end-of-options", commit])
        && lists_nothing(&["ls-files", "--others", "--exclude-standard"])
}

/// The time in UTC, as the record has it.
pub(super) fn now() -> Result<String> {
    output(Command::new("date").args(["-u", "+%Y-%m-%d %H:%M"]))
}

fn git(root: &Path) -> Command {
    let mut git = Command::new("git");
    git.current_dir(root);
    git
}

fn output(command: &mut Command) -> Result<String> {
    let done = command.output().with_context(|| format!("cannot start {command:?}"))?;
    ensure!(done.status.success(), "{command:?}: {}", String::from_utf8_lossy(&done.stderr));
    Ok(String::from_utf8_lossy(&done.stdout).trim().to_owned())
}
