//! The rules for figures in `docs/benchmarks`: a clean commit, a warm peer, and three repeats.
//!
//! `measure` checks the fourth rule before each turn: the machine must be idle. A run with `--output` elsewhere is free of all.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, bail};

/// The repeats of a published figure.
pub(crate) const REPEATS_MIN: u32 = 3;

/// Git's names for everything but the reports. A run may follow another one whose report is not committed yet.
const SOURCES: [&str; 4] = ["--", ".", ":(exclude)docs/benchmarks", ":(exclude)docs/checks.md"];

/// How a run differs from the default.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Terms<'a> {
    pub(crate) repeats: Option<u32>,
    /// The peer's warm-up, as a share of the default.
    pub(crate) warm_up_share: Option<f64>,
    pub(crate) has_peer: bool,
    pub(crate) binary: &'a Path,
}

/// Whether results in `output` are those of the repository.
pub(crate) fn is_published(output: &Path, root: &Path) -> bool {
    output.canonicalize().is_ok_and(|output| {
        root.join("docs/benchmarks").canonicalize().is_ok_and(|docs| output == docs)
    })
}

fn git(root: &Path, arguments: &[&str]) -> Result<String> {
    let done = Command::new("git")
        .args(arguments)
        .current_dir(root)
        .output()
        .context("cannot start git")?;
    if !done.status.success() {
        bail!("git {} failed: {}", arguments.join(" "), String::from_utf8_lossy(&done.stderr));
    }
    Ok(String::from_utf8_lossy(&done.stdout).trim().to_owned())
}

fn changes(root: &Path) -> Result<String> {
    git(root, &[&["status", "--porcelain"], &SOURCES[..]].concat())
}

/// The commit, with `-dirty` if files differ from it.
pub(crate) fn commit(root: &Path) -> Result<String> {
    Ok(git(root, &["rev-parse", "--short", "HEAD"])?
        + if changes(root)?.is_empty() { "" } else { "-dirty" })
}

/// Fails unless the run may be published.
pub(crate) fn check(root: &Path, terms: &Terms<'_>) -> Result<()> {
    let modified = |path: &Path| std::fs::metadata(path).and_then(|it| it.modified()).ok();
    let sources = git(root, &["ls-files", "crates/*/src/*.rs", ":(exclude)*/tests*"])?;
    let is_stale =
        sources.lines().any(|source| modified(&root.join(source)) > modified(terms.binary));
    match obstacles(terms, !changes(root)?.is_empty(), is_stale).as_slice() {
        [] => Ok(()),
        all => bail!(
            "this run cannot be published: {}. Give --output DIR to run it anyway",
            all.join("; ")
        ),
    }
}

fn obstacles(terms: &Terms<'_>, is_dirty: bool, is_stale: bool) -> Vec<&'static str> {
    let rules = [
        (is_dirty, "the tree has changes that are not committed"),
        (is_stale, "the binary is older than its sources"),
        (!terms.has_peer, "a ratio needs the peer in the same run"),
        (terms.warm_up_share.is_some_and(|share| share < 1.0), "the peer would not be warm"),
        (
            terms.repeats.is_some_and(|repeats| repeats < REPEATS_MIN),
            "a figure needs three repeats",
        ),
    ];
    rules.into_iter().filter(|(is_broken, _)| *is_broken).map(|(_, rule)| rule).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_rule_alone_keeps_a_run_from_being_published() {
        let good = Terms {
            repeats: Some(3),
            warm_up_share: Some(1.0),
            has_peer: true,
            binary: Path::new("walser"),
        };
        assert_eq!(obstacles(&good, false, false), [""; 0]);
        for (terms, is_dirty, is_stale) in [
            (good, true, false),
            (good, false, true),
            (Terms { repeats: Some(2), ..good }, false, false),
            (Terms { warm_up_share: Some(0.5), ..good }, false, false),
            (Terms { has_peer: false, ..good }, false, false),
        ] {
            assert_eq!(obstacles(&terms, is_dirty, is_stale).len(), 1, "{terms:?}");
        }
    }
}
