//! The record of the last run of each check: `docs/checks.md`. The page is its own storage, so its
//! table is read back.
//!
//! A run is added as soon as its check ends, under a lock. So several runs may share a checkout,
//! and an interrupted one keeps its finished checks.

use std::collections::BTreeMap;
use std::fs::OpenOptions;
use std::io::ErrorKind;
use std::path::Path;

use anyhow::{Context, Result, bail, ensure};

pub(super) const PAGE: &str = "docs/checks.md";

const PAGE_HEADER: &str = "\
# What has been checked

`cargo xtask full` writes this page. It has the last run of each check in full size; CI runs shorter forms of many for every change.
`cargo xtask full --list` describes the checks, and `cargo xtask full --stale --minutes 30` runs the most overdue.

A `+` marks a run with uncommitted changes, or with a broker from `XTASK_BINARY`. The seconds leave out the build of the broker.
They help to plan a run, and are no benchmark.

| check | verdict | commit | ended | seconds |
|---|---|---|---|--:|
";
const NOT_RUN: &str = "no record";

/// The last run of one check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Run {
    pub(super) passed: bool,
    pub(super) commit: String,
    /// In UTC, as `2026-01-31 23:59`, so that the order of the texts is that of the times.
    pub(super) ended_at: String,
    pub(super) seconds: u64,
}

/// The runs, by the name of their check.
pub(super) type Runs = BTreeMap<String, Run>;

/// Reads the page of the checkout at `root`. A missing page has no runs.
pub(super) fn read(root: &Path) -> Result<Runs> {
    match std::fs::read_to_string(root.join(PAGE)) {
        Ok(text) => parse(&text),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Runs::new()),
        Err(error) => Err(error).context(PAGE),
    }
}

/// Stores `run` as the last run of the check `name` in `docs/checks.md`. The page gets a row for
/// each of `checks`.
#[expect(clippy::disallowed_methods, reason = "automation, not the broker")]
pub(super) fn add(root: &Path, checks: &[&str], name: &str, run: Run) -> Result<()> {
    let path = root.join(PAGE);
    let lock_file = OpenOptions::new()
        .create(true)
        .append(true)
        .open(&path)
        .context(PAGE)?;
    lock_file.lock()?;

    let mut runs = read(root)?;
    runs.insert(name.to_owned(), run);
    std::fs::write(&path, render(checks, &runs)).context(PAGE)
}

pub(super) fn passed_commit(runs: &Runs, name: &str) -> Result<String> {
    let run = runs.get(name).filter(|run| run.passed);
    let run = run.with_context(|| format!("{name} has not passed"))?;
    ensure!(
        !run.commit.ends_with('+'),
        "{name} did not run on a clean commit"
    );
    Ok(run.commit.clone())
}

/// Parses the Markdown table of `docs/checks.md` into the last run of each check.
fn parse(text: &str) -> Result<Runs> {
    let mut runs = Runs::new();
    let rows = text
        .lines()
        .map(str::trim)
        .skip_while(|line| !line.starts_with('|'))
        .skip(2);
    for row in rows.filter(|row| !row.is_empty()) {
        let invalid_row = || format!("{PAGE} has a wrong row; correct or delete it: {row}");
        let cells: Vec<&str> = row.split('|').map(str::trim).collect();
        match cells[..] {
            ["", _, NOT_RUN, ..] => {}
            [
                "",
                name,
                verdict @ ("passed" | "FAILED"),
                commit,
                ended,
                seconds,
                "",
            ] => {
                let run = Run {
                    passed: verdict == "passed",
                    commit: commit.to_owned(),
                    ended_at: ended.to_owned(),
                    seconds: seconds.parse().with_context(invalid_row)?,
                };
                runs.insert(name.to_owned(), run);
            }
            _ => bail!(invalid_row()),
        }
    }
    Ok(runs)
}

/// Renders `docs/checks.md`, with a table row for the last run of each check.
fn render(checks: &[&str], runs: &Runs) -> String {
    let mut text = PAGE_HEADER.to_owned();
    for &name in checks {
        text += &match runs.get(name) {
            Some(Run {
                passed,
                commit,
                ended_at: ended,
                seconds,
            }) => {
                let verdict = if *passed { "passed" } else { "FAILED" };
                format!("| {name} | {verdict} | {commit} | {ended} | {seconds} |\n")
            }
            None => format!("| {name} | {NOT_RUN} | | | |\n"),
        };
    }
    text
}

#[cfg(test)]
mod tests;
