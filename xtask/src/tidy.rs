//! `cargo xtask tidy`: rules that the compiler does not check.
//!
//! - a crate uses only the crates below it;
//! - files form no import cycle, connections have no node's permissions, and the gateway names no
//!   protocol ([`parts`]);
//! - every protocol and every internal topic has a way in the contract ([`ways`]);
//! - every source file opens by saying what it owns;
//! - CI runs README's two commands, and they share one build ([`sharing`]);
//! - the files, types and methods that ARCHITECTURE.md names exist;
//! - no document links to a file that does not exist;
//! - docs/reliability.md is made of the figures in docs/reliability.json;
//! - docs/guide/limits.md has the protocols' limits as they are ([`limits`]);
//! - no test is ignored or left out of the build, and no code is left to be written;
//! - no file has a path of the machine it was written on.
//!
//! Each check is a function that takes texts and returns problems, so that its test can plant a
//! fault.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::{Command, ExitCode};

use anyhow::{Context, Result, bail};

use crate::reliability::page as reliability_page;
use crate::{limits, paths};

mod parts;
mod sharing;
#[cfg(test)]
mod tests;
mod ways;

/// Which crates of ours each crate may use. Development dependencies are free.
#[rustfmt::skip]
const LAYERS: &[(&str, &[&str])] = &[
    ("env-macros", &[]),
    ("env", &["env-macros"]),
    ("activity", &["env"]),
    ("fields", &[]),
    ("records", &["fields"]),
    ("forms", &[]),
    ("names", &[]),
    ("subjects", &["names"]),
    ("templates", &[]),
    ("wire-derive", &[]),
    ("wire", &["wire-derive", "records"]),
    ("log", &["env", "records"]),
    ("deadlines", &[]),
    ("share", &[]),
    ("shared-map", &[]),
    ("access", &["names", "subjects", "share", "shared-map"]),
    ("dev-features", &["templates", "wire", "log"]),
    ("client", &["env", "records", "wire", "access"]),
    ("link", &["env", "wire", "client"]),
    ("metadata", &["env", "records", "subjects", "fields", "templates", "log", "shared-map", "access", "link"]),
    ("replication", &["link", "env", "records", "log", "client", "metadata"]),
    ("coordinators", &["deadlines", "records", "wire", "names", "access", "metadata"]),
    ("actors", &["deadlines", "subjects", "share"]),
    ("streams", &["deadlines", "names", "subjects"]),
    ("ledger", &["deadlines", "templates", "share"]),
    ("registry", &["share"]),
    ("config", &["records", "names", "log", "access", "metadata"]),
    ("security", &["env", "activity", "forms", "access", "metadata", "config"]),
    ("bucket", &["env", "config", "security"]),
    ("archive", &["env", "records", "log", "bucket"]),
    ("replicas", &["link", "env", "activity", "records", "names", "log", "share", "access", "metadata", "replication", "coordinators", "registry", "config", "security", "bucket", "archive"]),
    ("drivers", &["link", "env", "activity", "records", "names", "access", "security", "log", "metadata", "replication", "coordinators", "config", "replicas"]),
    ("broker", &["link", "env", "activity", "records", "log", "access", "metadata", "replication", "config", "security", "bucket", "replicas", "drivers"]),
    ("monitor", &["link", "env", "records", "forms", "broker", "wire"]),
    ("channels", &["env", "forms", "security"]),
    ("dead-letters", &["env", "records", "wire", "client"]),
    ("kafka-import", &["env", "records", "wire", "log", "access", "metadata", "config"]),
    ("tail", &["env", "records", "wire", "client"]),
    ("schemas", &["forms", "registry"]),
    ("export", &["env", "records", "forms", "wire", "client", "registry", "schemas", "bucket"]),
    ("outbox", &["env", "records", "wire", "access", "client", "config", "security"]),
    ("listeners", &["env", "config", "security", "broker"]),
    ("messages", &["records", "broker"]),
    ("gateway", &["link", "env", "records", "subjects", "wire", "client", "broker", "monitor", "dead-letters", "messages"]),
    ("backup", &["env", "records", "templates", "log", "client", "metadata", "coordinators", "bucket", "archive", "broker", "gateway"]),
    ("schema-client", &["env", "wire", "client", "registry", "schemas", "broker", "gateway"]),
    ("insight", &["env", "records", "client", "broker", "monitor", "dead-letters", "messages", "gateway"]),
    ("http", &["env", "records", "forms", "wire", "client", "broker", "monitor", "dead-letters", "listeners", "messages", "gateway", "insight"]),
    ("kafka", &["env", "records", "wire", "broker", "monitor", "listeners"]),
    ("rocketmq", &["env", "records", "client", "broker", "listeners", "messages", "gateway"]),
    ("mqtt", &["deadlines", "env", "records", "names", "registry", "client", "broker", "monitor", "listeners", "messages", "gateway", "insight", "http"]),
    ("amqp", &["env", "records", "fields", "client", "broker", "monitor", "dead-letters", "listeners", "messages", "gateway", "insight", "http"]),
    ("nats", &["env", "records", "names", "subjects", "actors", "streams", "client", "broker", "monitor", "listeners", "messages", "gateway", "insight", "http"]),
    ("notify", &["env", "records", "forms", "templates", "ledger", "channels", "broker", "monitor", "listeners", "gateway", "insight", "http"]),
    ("schema-registry", &["env", "records", "forms", "registry", "schemas", "broker", "monitor", "gateway", "http"]),
    ("mirror", &["env", "records", "wire", "client", "metadata", "registry", "broker", "gateway", "schema-client", "insight", "http"]),
    ("copy-back", &["env", "records", "wire", "client", "mirror"]),
    ("walser", &["dev-features", "env", "records", "forms", "wire", "log", "client", "metadata", "broker", "monitor", "dead-letters", "listeners", "messages", "gateway", "insight", "http", "kafka", "rocketmq", "mqtt", "amqp", "nats", "notify", "schema-registry", "schema-client", "mirror", "copy-back", "subjects", "registry", "schemas", "export", "outbox", "backup", "kafka-import", "tail"]),
    ("lines", &["env", "records", "broker", "listeners", "gateway", "walser"]),
    ("services", &["deadlines", "env", "subjects", "actors", "config", "security"]),
    ("bench", &["env", "records", "wire", "metadata"]),
    ("sim", &["env", "records", "subjects", "wire", "client", "broker", "gateway", "backup", "mirror", "walser"]),
    ("xtask", &[]),
];

/// The commands on README's first screen, which CI runs.
const README_COMMANDS: [&str; 2] = [
    "cargo run --features dev -- quickstart",
    "cargo test --workspace",
];

/// Runs `cargo xtask tidy`.
pub fn run(arguments: &[String]) -> Result<ExitCode> {
    if !arguments.is_empty() {
        bail!("cargo xtask tidy takes no arguments");
    }
    check(&paths::repo_root()?)?;
    Ok(ExitCode::SUCCESS)
}

/// Checks the repository at `root` against the rules that the compiler does not check, and prints
/// each problem.
pub fn check(root: &Path) -> Result<()> {
    let files = tracked_files(root)?;
    let mut problems = check_layers(&workspace_dependencies(root)?);
    for file in &files {
        let path = root.join(file);
        let Ok(text) = std::fs::read_to_string(&path) else {
            continue;
        };
        if file.ends_with(".rs") {
            problems.extend(check_header(file, &text));
            problems.extend(check_unfinished_code(file, &text));
        }
        if file.ends_with(".md") {
            problems.extend(check_links(file, &text, &files));
        }
        problems.extend(check_local_paths(file, &text));
    }

    let read = |name: &str| {
        std::fs::read_to_string(root.join(name)).with_context(|| format!("{name} is missing"))
    };
    problems.extend(check_readme_commands(
        &read("README.md")?,
        &read(".ci/run")?,
    ));

    let sources: Vec<(String, String)> = files
        .iter()
        .filter(|file| file.ends_with(".rs"))
        .filter_map(|file| {
            std::fs::read_to_string(root.join(file))
                .ok()
                .map(|text| (file.clone(), text))
        })
        .collect();

    for manifest in files.iter().filter(|file| file.ends_with("/Cargo.toml")) {
        problems.extend(check_disabled_tests(manifest, &read(manifest)?, &sources));
    }

    problems.extend(sharing::check(root)?);
    problems.extend(parts::check(&sources));
    problems.extend(ways::check(&read(ways::TABLE)?, &sources));
    problems.extend(check_architecture_names(
        &read("ARCHITECTURE.md")?,
        &files,
        &sources,
    ));
    problems.extend(limits::check(root, &files));

    if reliability_page::render_from_json(&read("docs/reliability.json")?)?
        != read("docs/reliability.md")?
    {
        problems.push(
            "docs/reliability.md is out of date; `cargo xtask reliability --render` writes it"
                .to_owned(),
        );
    }

    if problems.is_empty() {
        println!("tidy: {} files are fine", files.len());
        return Ok(());
    }

    for problem in &problems {
        eprintln!("tidy: {problem}");
    }
    bail!("tidy: {} complaints", problems.len());
}

/// Files git knows of, relative to the root.
fn tracked_files(root: &Path) -> Result<Vec<String>> {
    let listing = Command::new("git")
        .args(["ls-files"])
        .current_dir(root)
        .output()?;
    if !listing.status.success() {
        bail!(
            "git ls-files failed: {}",
            String::from_utf8_lossy(&listing.stderr)
        );
    }
    let listing = String::from_utf8(listing.stdout).context("a file name is not UTF-8")?;
    Ok(listing
        .lines()
        .map(str::to_owned)
        .filter(|file| root.join(file).exists())
        .collect())
}

/// Maps each crate of the workspace to the workspace crates that it depends on, without
/// dev-dependencies. The names lack the prefix `walser-`.
fn workspace_dependencies(root: &Path) -> Result<BTreeMap<String, BTreeSet<String>>> {
    let output = Command::new("cargo")
        .args(["metadata", "--format-version", "1", "--no-deps"])
        .current_dir(root)
        .output()?;
    if !output.status.success() {
        bail!(
            "cargo metadata failed: {}",
            String::from_utf8_lossy(&output.stderr)
        );
    }

    let metadata: serde_json::Value = serde_json::from_slice(&output.stdout)?;
    let packages = metadata["packages"]
        .as_array()
        .context("cargo metadata has no packages")?;
    let short_name = |name: &str| name.strip_prefix("walser-").unwrap_or(name).to_owned();
    let workspace_crates: BTreeSet<&str> = packages
        .iter()
        .filter_map(|package| package["name"].as_str())
        .collect();

    let mut dependencies_by_crate = BTreeMap::new();
    for package in packages {
        let name = package["name"].as_str().context("a package has no name")?;
        let uses = package["dependencies"]
            .as_array()
            .into_iter()
            .flatten()
            .filter(|dependency| dependency["kind"].as_str() != Some("dev"))
            .filter_map(|dependency| dependency["name"].as_str())
            .filter(|dependency| workspace_crates.contains(dependency))
            .map(short_name)
            .collect();
        dependencies_by_crate.insert(short_name(name), uses);
    }
    Ok(dependencies_by_crate)
}

/// Reports each dependency between workspace crates that the table `LAYERS` does not allow, and
/// each crate that it lacks.
fn check_layers(uses: &BTreeMap<String, BTreeSet<String>>) -> Vec<String> {
    let table: BTreeMap<&str, &[&str]> = LAYERS.iter().copied().collect();
    let mut problems = Vec::new();
    for (name, uses) in uses {
        let Some(allowed) = table.get(name.as_str()) else {
            problems.push(format!(
                "crate {name} has no row in the layer table of xtask/src/tidy.rs"
            ));
            continue;
        };
        for used in uses.iter().filter(|used| !allowed.contains(&used.as_str())) {
            problems.push(format!("crate {name} uses {used}, which is not below it"));
        }
    }
    problems
}

fn check_header(file: &str, text: &str) -> Option<String> {
    let has_header = text
        .lines()
        .next()
        .is_some_and(|first| first.starts_with("//!"));
    (!has_header).then(|| format!("{file} must open with //! and say what it owns"))
}

/// Reports each ignored test, and each macro that stands for unwritten code.
fn check_unfinished_code(file: &str, text: &str) -> Vec<String> {
    // Split, so that this file does not report itself.
    let markers = [
        "#[ig".to_owned() + "nore",
        "to".to_owned() + "do!(",
        "unimple".to_owned() + "mented!(",
    ];
    let mut problems = Vec::new();
    for (line_number, line) in (1..).zip(text.lines()) {
        for marker in markers
            .iter()
            .filter(|marker| line.contains(marker.as_str()))
        {
            problems.push(format!("{file}:{line_number} has {marker}"));
        }
    }
    problems
}

/// Reports each line with an absolute path that exists only on a developer's machine.
fn check_local_paths(file: &str, text: &str) -> Vec<String> {
    // Split, so that this file does not report itself.
    let prefixes = ["/wo".to_owned() + "rk/", "/ro".to_owned() + "ot/"];
    let mut problems = Vec::new();
    for (line_number, line) in (1..).zip(text.lines()) {
        if prefixes.iter().any(|prefix| line.contains(prefix.as_str())) {
            problems.push(format!(
                "{file}:{line_number} names a directory of one machine"
            ));
        }
    }
    problems
}

/// Checks that the first 40 lines of README show the commands to run and test the broker, and that
/// the CI script runs the same.
fn check_readme_commands(readme: &str, ci_script: &str) -> Vec<String> {
    let mut problems = Vec::new();
    let first_screen: Vec<&str> = readme.lines().take(40).collect();
    for command in README_COMMANDS {
        if !first_screen.contains(&command) {
            problems.push(format!("README's first screen does not show `{command}`"));
        }
        if !ci_script.contains(command) {
            problems.push(format!(".ci/run does not run README's `{command}`"));
        }
    }
    problems
}

/// The inline code of a Markdown text. Blocks between fences are pictures and examples, and name
/// nothing.
fn inline_code(text: &str) -> Vec<String> {
    let mut prose = String::new();
    let mut in_code_block = false;
    for line in text.lines() {
        let is_fence = line.trim_start().starts_with("```");
        in_code_block ^= is_fence;
        // A backtick without its partner must not turn the rest of the document inside out.
        prose.push_str(if is_fence || in_code_block { "" } else { line });
        prose.push('\n');
    }

    let code_spans = |paragraph: &str| {
        let code = paragraph.split('`').skip(1).step_by(2);
        code.map(|name| name.split_whitespace().collect::<Vec<_>>().join(" "))
            .collect::<Vec<_>>()
    };
    prose.split("\n\n").flat_map(code_spans).collect()
}

/// Reports each name in the inline code of ARCHITECTURE.md that does not exist: a path, a type, or
/// a type's method or variant. Any other inline code is a setting, a value or a command, and is not
/// checked.
fn check_architecture_names(
    text: &str,
    files: &[String],
    sources: &[(String, String)],
) -> Vec<String> {
    let mut identifiers = BTreeSet::new();
    let mut types = BTreeSet::new();
    for (_, source) in sources {
        let mut previous_word = "";
        for word in source.split(|c: char| !c.is_ascii_alphanumeric() && c != '_') {
            if matches!(previous_word, "struct" | "enum" | "trait" | "type") {
                types.insert(word);
            }
            if !word.is_empty() {
                identifiers.insert(word);
                previous_word = word;
            }
        }
    }

    let exists = |name: &str| {
        if is_path(name) {
            return path_exists(name, files);
        }
        let mut parts = name.trim_end_matches("()").split("::");
        !is_type(name)
            || (parts.next().is_some_and(|first| types.contains(first))
                && parts.all(|part| identifiers.contains(part)))
    };
    let mut names = inline_code(text);
    names.retain(|name| !exists(name));
    names
        .iter()
        .map(|name| format!("ARCHITECTURE.md names {name}, which does not exist"))
        .collect()
}

/// Whether `name` looks like a path in the repository: `log.rs` or `crates/base/log`, but not
/// `application/json`, `--key=a/b` or `/metrics`.
fn is_path(name: &str) -> bool {
    let top_dirs = [
        "bench",
        "crates",
        "compat",
        "docs",
        "examples",
        "fuzz",
        "packaging",
        "sim",
        "xtask",
    ];
    let has_only_path_chars = name
        .chars()
        .all(|c| c.is_ascii_alphanumeric() || "/._-".contains(c));
    has_only_path_chars
        && (name.ends_with(".rs")
            || name
                .split_once('/')
                .is_some_and(|(first, _)| top_dirs.contains(&first)))
}

/// Whether a file or a directory has this path, or ends with it.
fn path_exists(name: &str, files: &[String]) -> bool {
    let name = name.trim_end_matches('/');
    let prefix = format!("{name}/");
    let suffix = format!("/{name}");
    let infix = format!("/{name}/");
    files.iter().any(|file| {
        file == name
            || file.starts_with(&prefix)
            || file.ends_with(&suffix)
            || file.contains(&infix)
    })
}

/// Whether `name` looks like a type or its member: `Log` or `Log::read`, but not `ISR`, `EIO` or a
/// sentence.
fn is_type(name: &str) -> bool {
    name.starts_with(|c: char| c.is_ascii_uppercase())
        && name.contains(|c: char| c.is_ascii_lowercase())
        && name
            .trim_end_matches("()")
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || matches!(c, ':' | '_'))
}

/// Reports each relative Markdown link in `text` whose target is no file or directory of the
/// repository.
fn check_links(file: &str, text: &str, files: &[String]) -> Vec<String> {
    let mut problems = Vec::new();
    for link in text
        .split("](")
        .skip(1)
        .filter_map(|rest| rest.split_once(')'))
        .map(|(link, _)| link)
    {
        let path = link
            .split('#')
            .next()
            .unwrap_or_default()
            .trim_end_matches('/');
        if path.is_empty() || path.contains("://") || path.contains(char::is_whitespace) {
            continue;
        }

        let mut segments: Vec<&str> = file.split('/').collect();
        segments.pop();
        for part in path.split('/') {
            match part {
                "." => {}
                ".." => drop(segments.pop()),
                name => segments.push(name),
            }
        }

        let target = segments.join("/");
        let dir_prefix = format!("{target}/");
        if !files
            .iter()
            .any(|file| *file == target || file.starts_with(&dir_prefix))
        {
            problems.push(format!("{file} links to {link}, which does not exist"));
        }
    }
    problems
}

/// Reports tests and doctests in a library whose manifest turns them off. A library without tests
/// does that to shorten the build, and cargo would then skip its first test silently.
fn check_disabled_tests(
    manifest: &str,
    manifest_text: &str,
    sources: &[(String, String)],
) -> Vec<String> {
    let source_dir = manifest.replace("Cargo.toml", "src/");
    let lib_section = manifest_text
        .split("\n[")
        .find(|table| table.starts_with("lib]"))
        .unwrap_or_default();

    let mut problems = Vec::new();
    for (file, source) in sources
        .iter()
        .filter(|(file, _)| file.starts_with(&source_dir))
    {
        let has_test = source.contains("#[test]") || source.contains("#[tokio::test");
        let fences = source
            .lines()
            .filter(|line| line.contains("/// ```") || line.contains("//! ```"));
        let has_example = fences.step_by(2).any(|opening| !opening.ends_with("text"));

        for (setting, is_needed) in [("test = false", has_test), ("doctest = false", has_example)] {
            if is_needed && lib_section.lines().any(|line| line == setting) {
                problems.push(format!(
                    "{file} has a test; remove `{setting}` from {manifest}"
                ));
            }
        }
    }
    problems
}
