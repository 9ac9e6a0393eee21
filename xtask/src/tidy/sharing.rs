//! README's first command and the tests of each protocol share their build with
//! `cargo test --workspace`.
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

/// Reports each crate that one of the everyday cargo commands would compile again, because it gets
/// other features than in a build of the workspace.
pub(super) fn check(root: &Path) -> Result<Vec<String>> {
    let workspace = cargo_tree(root, "--workspace")?;
    let mut problems = Vec::new();
    for build in BUILDS {
        problems.extend(find_rebuilt_crates(
            build,
            &cargo_tree(root, build)?,
            &workspace,
        ));
    }
    Ok(problems)
}

/// Complains of each crate in `tree` that the workspace has only with other features.
pub(super) fn find_rebuilt_crates(build: &str, tree: &str, workspace: &str) -> Vec<String> {
    let advice = "add the features that the workspace has to crates/base/dev-features";
    crates(tree)
        .difference(&crates(workspace))
        .map(|line| format!("`{build}` builds {line} a second time; {advice}"))
        .collect()
}

fn crates(tree: &str) -> BTreeSet<&str> {
    tree.lines()
        .map(|line| line.trim_end_matches(" (*)"))
        .collect()
}

/// The output of `cargo tree` for these arguments: each crate of the build with its features.
fn cargo_tree(root: &Path, arguments: &str) -> Result<String> {
    let output = Command::new("cargo")
        .args([
            "tree",
            "--color=never",
            "--prefix=none",
            "--format={p} [{f}]",
        ])
        .args(arguments.split(' '))
        .current_dir(root)
        .output()?;
    ensure!(
        output.status.success(),
        "cargo tree: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(String::from_utf8(output.stdout)?)
}
