//! README's first command and the tests of each protocol share their build with `cargo test --workspace`.
//!
//! They do so while cargo gives each crate the same features for all of these commands.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};

/// What each command builds, as arguments of `cargo tree`.
const BUILDS: [&str; 6] = [
    "--features dev --edges no-dev",
    "--package walser-amqp",
    "--package walser-kafka",
    "--package walser-mqtt",
    "--package walser-nats",
    "--package walser-rocketmq",
];

pub(super) fn check(root: &Path) -> Result<Vec<String>> {
    let workspace = tree(root, "--workspace")?;
    let mut complaints = Vec::new();
    for build in BUILDS {
        complaints.extend(built_again(build, &tree(root, build)?, &workspace));
    }
    Ok(complaints)
}

/// Complains of each crate in `tree` that the workspace has only with other features.
pub(super) fn built_again(build: &str, tree: &str, workspace: &str) -> Vec<String> {
    let advice = "add the features that the workspace has to crates/base/dev-features";
    crates(tree)
        .difference(&crates(workspace))
        .map(|line| format!("`{build}` builds {line} a second time; {advice}"))
        .collect()
}

fn crates(tree: &str) -> BTreeSet<&str> {
    tree.lines().map(|line| line.trim_end_matches(" (*)")).collect()
}

fn tree(root: &Path, build: &str) -> Result<String> {
    let output = Command::new("cargo")
        .args(["tree", "--color=never", "--prefix=none", "--format={p} [{f}]"])
        .args(build.split(' '))
        .current_dir(root)
        .output()?;
    ensure!(output.status.success(), "cargo tree: {}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?)
}
