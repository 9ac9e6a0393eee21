//! The licences of what the binary contains beside Walser's own code. Most of them ask to be passed
//! on with it.
#![expect(clippy::disallowed_methods, reason = "automation, not the broker")]

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use serde_json::Value;

use crate::commands::capture_stdout;
use crate::dist::Architecture;

const OPENING: &str = "\
Walser's binary contains the following work of others.

The GNU C Library is under the LGPL, version 2.1 or later. Its source is that of the libc6 package of the machine that built
this binary. Walser's source lets you link the binary with another version.
Rust's standard library is under the MIT licence or the Apache License 2.0.
The console contains Preact, Copyright (c) 2015-present Jason Miller, under the MIT licence.
";

const LGPL: &str = "/usr/share/common-licenses/LGPL-2.1";
const LICENCE_FILE_PREFIXES: [&str; 5] = ["LICENSE", "LICENCE", "COPYING", "NOTICE", "UNLICENSE"];

/// Renders the third-party notices of a release: each linked crate with its licence, and then each
/// distinct licence text once.
pub(super) fn render(root: &Path, architecture: Architecture) -> Result<String> {
    let target = format!("{}-unknown-linux-gnu", architecture.name);
    let cargo = |arguments: &str| {
        let mut cargo = Command::new("cargo");
        capture_stdout(
            cargo
                .args(arguments.split(' '))
                .args([&target, "--locked"])
                .current_dir(root),
        )
    };
    let tree = cargo("tree --package walser --edges normal,no-proc-macro --prefix none --target")?;
    let linked = BTreeSet::from_iter(
        tree.lines()
            .map(|line| Vec::from_iter(line.split(' ').take(2)).join(" ")),
    );
    let metadata: Value =
        serde_json::from_str(&cargo("metadata --format-version 1 --filter-platform")?)?;
    let mut notices = format!("{OPENING}\n");
    let mut crates_by_text = BTreeMap::<String, Vec<String>>::new();
    crates_by_text.insert(
        fs::read_to_string(LGPL).context(LGPL)?,
        vec!["The GNU C Library".to_owned()],
    );

    for package in metadata["packages"].as_array().context("the packages")? {
        let field = |name: &str| package[name].as_str().unwrap_or_default();
        let name = format!("{} v{}", field("name"), field("version"));
        // A package without a source is one of this workspace.
        if field("source").is_empty() || !linked.contains(&name) {
            continue;
        }

        writeln!(notices, "{name}: {}", field("license"))?;
        for file in licence_files(
            Path::new(field("manifest_path"))
                .parent()
                .context("a folder")?,
        )? {
            let text = String::from_utf8_lossy(&fs::read(file)?).into_owned();
            crates_by_text.entry(text).or_default().push(name.clone());
        }
    }

    for (text, names) in crates_by_text {
        write!(notices, "\n==== {} ====\n\n{text}", names.join(", "))?;
    }
    Ok(notices)
}

/// Finds the licence files of a crate. Also looks in subdirectories, where a crate keeps the C
/// library that it wraps.
fn licence_files(directory: &Path) -> Result<Vec<PathBuf>> {
    let mut paths = Vec::new();
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().to_uppercase();
        if entry.file_type()?.is_dir() {
            paths.extend(licence_files(&entry.path())?);
        } else if LICENCE_FILE_PREFIXES
            .iter()
            .any(|prefix| name.starts_with(prefix))
        {
            paths.push(entry.path());
        }
    }

    paths.sort();
    Ok(paths)
}
