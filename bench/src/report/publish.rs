//! The rules for figures in `docs/benchmarks`: a clean commit, a warm peer, and three repeats.
//!
//! `measure` checks the fourth rule before each turn: the machine must be idle. A run with
//! `--output` elsewhere is free of all.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, bail};

/// The repeats of a published figure.
pub(crate) const REPEATS_MIN: u32 = 3;

/// Git's names for everything but the reports. A run may follow another one whose report is not
/// committed yet.
const SOURCES: [&str; 4] = [
    "--",
    ".",
    ":(exclude)docs/benchmarks",
    ":(exclude)docs/checks.md",
];

/// How a run differs from the default.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RunConditions<'a> {
    pub(crate) repeats: Option<u32>,
    /// Kafka's warm-up, as a share of the default.
    pub(crate) warm_up_share: Option<f64>,
    pub(crate) includes_kafka: bool,
    pub(crate) binary: &'a Path,
}

/// Whether results in `output` are those of the repository.
pub(crate) fn is_published(output: &Path, root: &Path) -> bool {
    output.canonicalize().is_ok_and(|output| {
        root.join("docs/benchmarks")
            .canonicalize()
            .is_ok_and(|docs| output == docs)
    })
}

fn git(root: &Path, arguments: &[&str]) -> Result<String> {
    let output = Command::new("git")
        .args(arguments)
        .current_dir(root)
        .output()
        .context("cannot start git")?;
    if !output.status.success() {
        bail!(
            "git {} failed: {}",
            arguments.join(" "),
            String::from_utf8_lossy(&output.stderr)
        );
    }
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

fn changes(root: &Path) -> Result<String> {
    git(root, &[&["status", "--porcelain"], &SOURCES[..]].concat())
}

/// The commit, with `-dirty` if files differ from it.
pub(crate) fn commit(root: &Path) -> Result<String> {
    Ok(git(root, &["rev-parse", "--short", "HEAD"])?
        + if changes(root)?.is_empty() {
            ""
        } else {
            "-dirty"
        })
}

/// Fails unless this benchmark run may be published in the documentation: it needs a clean commit,
/// a current binary, a warm Kafka and enough repeats.
pub(crate) fn ensure_publishable(root: &Path, conditions: &RunConditions<'_>) -> Result<()> {
    let modified = |path: &Path| {
        std::fs::metadata(path)
            .and_then(|metadata| metadata.modified())
            .ok()
    };
    let sources = git(
        root,
        &["ls-files", "crates/*/src/*.rs", ":(exclude)*/tests*"],
    )?;
    let is_stale = sources
        .lines()
        .any(|source| modified(&root.join(source)) > modified(conditions.binary));
    match broken_rules(conditions, !changes(root)?.is_empty(), is_stale).as_slice() {
        [] => Ok(()),
        reasons => bail!(
            "this run cannot be published: {}. Give --output DIR to run it anyway",
            reasons.join("; ")
        ),
    }
}

/// The reasons why a benchmark run must not be published. `is_dirty` means uncommitted changes, and
/// `is_stale` a binary that is older than its sources.
fn broken_rules(
    conditions: &RunConditions<'_>,
    is_dirty: bool,
    is_stale: bool,
) -> Vec<&'static str> {
    let rules = [
        (is_dirty, "the tree has changes that are not committed"),
        (is_stale, "the binary is older than its sources"),
        (
            !conditions.includes_kafka,
            "a ratio needs the peer in the same run",
        ),
        (
            conditions.warm_up_share.is_some_and(|share| share < 1.0),
            "the peer would not be warm",
        ),
        (
            conditions
                .repeats
                .is_some_and(|repeats| repeats < REPEATS_MIN),
            "a figure needs three repeats",
        ),
    ];
    rules
        .into_iter()
        .filter(|(is_broken, _)| *is_broken)
        .map(|(_, rule)| rule)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_rule_alone_keeps_a_run_from_being_published() {
        let good = RunConditions {
            repeats: Some(3),
            warm_up_share: Some(1.0),
            includes_kafka: true,
            binary: Path::new("walser"),
        };
        assert_eq!(broken_rules(&good, false, false), [""; 0]);
        for (terms, is_dirty, is_stale) in [
            (good, true, false),
            (good, false, true),
            (
                RunConditions {
                    repeats: Some(2),
                    ..good
                },
                false,
                false,
            ),
            (
                RunConditions {
                    warm_up_share: Some(0.5),
                    ..good
                },
                false,
                false,
            ),
            (
                RunConditions {
                    includes_kafka: false,
                    ..good
                },
                false,
                false,
            ),
        ] {
            assert_eq!(
                broken_rules(&terms, is_dirty, is_stale).len(),
                1,
                "{terms:?}"
            );
        }
    }
}
