//! `cargo xtask tidy`: rules that the compiler does not check.
//!
//! - a crate uses only the crates below it;
//! - files form no circle, connections have no node's rights, and the gateway names no protocol ([`parts`]);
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
//! Each check is a function that takes texts and returns complaints, so that its test can plant a fault.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use anyhow::{Context, Result, bail};

use crate::{limits, reliability};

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
    ("access", &["names", "subjects", "share"]),
    ("dev-features", &["templates", "wire", "log"]),
    ("client", &["env", "records", "wire", "access"]),
    ("link", &["env", "wire", "client"]),
    ("metadata", &["env", "records", "subjects", "fields", "templates", "log", "access", "link"]),
    ("replication", &["link", "env", "records", "log", "client", "metadata"]),
    ("coordinators", &["deadlines", "records", "names", "access", "metadata"]),
    ("actors", &["deadlines", "subjects", "share"]),
    ("ledger", &["deadlines", "templates", "share"]),
    ("registry", &["share"]),
    ("config", &["records", "names", "log", "access", "metadata"]),
    ("security", &["env", "activity", "forms", "access", "metadata", "config"]),
    ("bucket", &["env", "config", "security"]),
    ("archive", &["env", "records", "log", "bucket"]),
    ("replicas", &["link", "env", "activity", "records", "log", "share", "access", "metadata", "replication", "coordinators", "registry", "config", "security", "bucket", "archive"]),
    ("drivers", &["link", "env", "activity", "records", "access", "security", "log", "metadata", "replication", "coordinators", "config", "replicas"]),
    ("broker", &["link", "env", "activity", "records", "log", "access", "metadata", "replication", "config", "security", "bucket", "replicas", "drivers"]),
    ("monitor", &["link", "env", "forms", "broker", "wire"]),
    ("channels", &["env", "forms", "security"]),
    ("dead-letters", &["env", "records", "wire", "client"]),
    ("kafka-import", &["env", "records", "wire", "log", "access", "metadata", "config"]),
    ("tail", &["env", "records"]),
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
    ("nats", &["env", "records", "subjects", "actors", "client", "broker", "monitor", "listeners", "messages", "gateway", "insight", "http"]),
    ("notify", &["env", "records", "forms", "templates", "ledger", "channels", "broker", "monitor", "listeners", "gateway", "insight", "http"]),
    ("schema-registry", &["env", "records", "forms", "registry", "schemas", "broker", "monitor", "gateway", "http"]),
    ("mirror", &["env", "records", "wire", "client", "metadata", "registry", "broker", "gateway", "schema-client", "insight", "http"]),
    ("walser", &["dev-features", "env", "records", "forms", "wire", "log", "client", "metadata", "broker", "monitor", "dead-letters", "listeners", "messages", "gateway", "insight", "http", "kafka", "rocketmq", "mqtt", "amqp", "nats", "notify", "schema-registry", "schema-client", "mirror", "subjects", "registry", "schemas", "export", "outbox", "backup", "kafka-import", "tail"]),
    ("lines", &["env", "records", "broker", "listeners", "gateway", "walser"]),
    ("services", &["deadlines", "env", "subjects", "actors", "config", "security"]),
    ("bench", &["env", "records", "wire", "metadata"]),
    ("sim", &["env", "records", "subjects", "wire", "client", "broker", "gateway", "backup", "mirror", "walser"]),
    ("xtask", &[]),
];

/// The commands on README's first screen, which CI runs.
const README_COMMANDS: [&str; 2] =
    ["cargo run --features dev -- quickstart", "cargo test --workspace"];

/// The verb.
pub fn run(arguments: &[String]) -> Result<ExitCode> {
    if !arguments.is_empty() {
        bail!("cargo xtask tidy takes no arguments");
    }
    check(&root()?)?;
    Ok(ExitCode::SUCCESS)
}

/// The root of the checkout.
pub fn root() -> Result<PathBuf> {
    let here = Path::new(env!("CARGO_MANIFEST_DIR"));
    Ok(here.parent().context("xtask lies in the repository")?.to_owned())
}

/// Runs every check over the repository at `root`.
pub fn check(root: &Path) -> Result<()> {
    let files = tracked(root)?;
    let mut complaints = layers(&dependencies(root)?);
    for file in &files {
        let path = root.join(file);
        let Ok(text) = std::fs::read_to_string(&path) else { continue };
        if file.ends_with(".rs") {
            complaints.extend(header(file, &text));
            complaints.extend(left_behind(file, &text));
        }
        if file.ends_with(".md") {
            complaints.extend(links(file, &text, &files));
        }
        complaints.extend(machine_names(file, &text));
    }

    let read = |name: &str| {
        std::fs::read_to_string(root.join(name)).with_context(|| format!("{name} is missing"))
    };
    complaints.extend(readme(&read("README.md")?, &read(".ci/run")?));

    let sources: Vec<(String, String)> = files
        .iter()
        .filter(|file| file.ends_with(".rs"))
        .filter_map(|file| {
            std::fs::read_to_string(root.join(file)).ok().map(|text| (file.clone(), text))
        })
        .collect();

    for manifest in files.iter().filter(|file| file.ends_with("/Cargo.toml")) {
        complaints.extend(unbuilt_tests(manifest, &read(manifest)?, &sources));
    }

    complaints.extend(sharing::check(root)?);
    complaints.extend(parts::check(&sources));
    complaints.extend(ways::check(&read(ways::TABLE)?, &sources));
    complaints.extend(architecture(&read("ARCHITECTURE.md")?, &files, &sources));
    complaints.extend(limits::check(root, &files));

    if reliability::page_of(&read("docs/reliability.json")?)? != read("docs/reliability.md")? {
        complaints.push(
            "docs/reliability.md is out of date; `cargo xtask reliability --render` writes it"
                .to_owned(),
        );
    }

    if complaints.is_empty() {
        println!("tidy: {} files are fine", files.len());
        return Ok(());
    }

    for complaint in &complaints {
        eprintln!("tidy: {complaint}");
    }
    bail!("tidy: {} complaints", complaints.len());
}

/// Files git knows of, relative to the root.
fn tracked(root: &Path) -> Result<Vec<String>> {
    let listed = Command::new("git").args(["ls-files"]).current_dir(root).output()?;
    if !listed.status.success() {
        bail!("git ls-files failed: {}", String::from_utf8_lossy(&listed.stderr));
    }
    let listed = String::from_utf8(listed.stdout).context("a file name is not UTF-8")?;
    Ok(listed.lines().map(str::to_owned).filter(|file| root.join(file).exists()).collect())
}

/// The crates of ours that each crate of ours uses, by short name.
fn dependencies(root: &Path) -> Result<BTreeMap<String, BTreeSet<String>>> {
    let output = Command::new("cargo")
        .args(["metadata", "--format-version", "1", "--no-deps"])
        .current_dir(root)
        .output()?;
    if !output.status.success() {
        bail!("cargo metadata failed: {}", String::from_utf8_lossy(&output.stderr));
    }

    let metadata: serde_json::Value = serde_json::from_slice(&output.stdout)?;
    let packages = metadata["packages"].as_array().context("cargo metadata has no packages")?;
    let short = |name: &str| name.strip_prefix("walser-").unwrap_or(name).to_owned();
    let ours: BTreeSet<&str> =
        packages.iter().filter_map(|package| package["name"].as_str()).collect();

    let mut found = BTreeMap::new();
    for package in packages {
        let name = package["name"].as_str().context("a package has no name")?;
        let uses = package["dependencies"]
            .as_array()
            .into_iter()
            .flatten()
            .filter(|dependency| dependency["kind"].as_str() != Some("dev"))
            .filter_map(|dependency| dependency["name"].as_str())
            .filter(|dependency| ours.contains(dependency))
            .map(short)
            .collect();
        found.insert(short(name), uses);
    }
    Ok(found)
}

fn layers(uses: &BTreeMap<String, BTreeSet<String>>) -> Vec<String> {
    let table: BTreeMap<&str, &[&str]> = LAYERS.iter().copied().collect();
    let mut complaints = Vec::new();
    for (name, uses) in uses {
        let Some(allowed) = table.get(name.as_str()) else {
            complaints
                .push(format!("crate {name} has no row in the layer table of xtask/src/tidy.rs"));
            continue;
        };
        for used in uses.iter().filter(|used| !allowed.contains(&used.as_str())) {
            complaints.push(format!("crate {name} uses {used}, which is not below it"));
        }
    }
    complaints
}

fn header(file: &str, text: &str) -> Option<String> {
    let says = text.lines().next().is_some_and(|first| first.starts_with("//!"));
    (!says).then(|| format!("{file} must open with //! and say what it owns"))
}

fn left_behind(file: &str, text: &str) -> Vec<String> {
    // Put together here, so that this file does not complain of itself.
    let words =
        ["#[ig".to_owned() + "nore", "to".to_owned() + "do!(", "unimple".to_owned() + "mented!("];
    let mut complaints = Vec::new();
    for (number, line) in (1..).zip(text.lines()) {
        for word in words.iter().filter(|word| line.contains(word.as_str())) {
            complaints.push(format!("{file}:{number} has {word}"));
        }
    }
    complaints
}

fn machine_names(file: &str, text: &str) -> Vec<String> {
    let words = ["/wo".to_owned() + "rk/", "/ro".to_owned() + "ot/"];
    let mut complaints = Vec::new();
    for (number, line) in (1..).zip(text.lines()) {
        if words.iter().any(|word| line.contains(word.as_str())) {
            complaints.push(format!("{file}:{number} names a directory of one machine"));
        }
    }
    complaints
}

fn readme(readme: &str, ci: &str) -> Vec<String> {
    let mut complaints = Vec::new();
    let screen: Vec<&str> = readme.lines().take(40).collect();
    for command in README_COMMANDS {
        if !screen.contains(&command) {
            complaints.push(format!("README's first screen does not show `{command}`"));
        }
        if !ci.contains(command) {
            complaints.push(format!(".ci/run does not run README's `{command}`"));
        }
    }
    complaints
}

/// The inline code of a Markdown text. Blocks between fences are pictures and examples, and name nothing.
fn inline_code(text: &str) -> Vec<String> {
    let mut prose = String::new();
    let mut fenced = false;
    for line in text.lines() {
        let fence = line.trim_start().starts_with("```");
        fenced ^= fence;
        // A backtick without its partner must not turn the rest of the document inside out.
        prose.push_str(if fence || fenced { "" } else { line });
        prose.push('\n');
    }

    let names = |paragraph: &str| {
        let code = paragraph.split('`').skip(1).step_by(2);
        code.map(|name| name.split_whitespace().collect::<Vec<_>>().join(" ")).collect::<Vec<_>>()
    };
    prose.split("\n\n").flat_map(names).collect()
}

/// What ARCHITECTURE.md names in inline code: paths and files must exist, types must be defined, and their
/// methods and variants must be somewhere in the sources. Anything else is a setting, a value or a command.
fn architecture(text: &str, files: &[String], sources: &[(String, String)]) -> Vec<String> {
    let mut words = BTreeSet::new();
    let mut types = BTreeSet::new();
    for (_, source) in sources {
        let mut before = "";
        for word in source.split(|c: char| !c.is_ascii_alphanumeric() && c != '_') {
            if matches!(before, "struct" | "enum" | "trait" | "type") {
                types.insert(word);
            }
            if !word.is_empty() {
                words.insert(word);
                before = word;
            }
        }
    }

    let exists = |name: &str| {
        if is_path(name) {
            return is_file(name, files);
        }
        let mut parts = name.trim_end_matches("()").split("::");
        !is_type(name)
            || (parts.next().is_some_and(|first| types.contains(first))
                && parts.all(|part| words.contains(part)))
    };
    let mut names = inline_code(text);
    names.retain(|name| !exists(name));
    names.iter().map(|name| format!("ARCHITECTURE.md names {name}, which does not exist")).collect()
}

/// `log.rs`, `crates/base/log`, `log/src/log.rs`; not `application/json`, `--key=a/b` or `/metrics`.
fn is_path(name: &str) -> bool {
    let top =
        ["bench", "crates", "compat", "docs", "examples", "fuzz", "packaging", "sim", "xtask"];
    let plain = name.chars().all(|c| c.is_ascii_alphanumeric() || "/._-".contains(c));
    plain
        && (name.ends_with(".rs")
            || name.split_once('/').is_some_and(|(first, _)| top.contains(&first)))
}

/// Whether a file or a directory has this path, or ends with it.
fn is_file(name: &str, files: &[String]) -> bool {
    let name = name.trim_end_matches('/');
    let below = format!("{name}/");
    let end = format!("/{name}");
    let inside = format!("/{name}/");
    files.iter().any(|file| {
        file == name || file.starts_with(&below) || file.ends_with(&end) || file.contains(&inside)
    })
}

/// `Log` or `Log::read`; not `ISR`, `EIO` or a sentence.
fn is_type(name: &str) -> bool {
    name.starts_with(|c: char| c.is_ascii_uppercase())
        && name.contains(|c: char| c.is_ascii_lowercase())
        && name
            .trim_end_matches("()")
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || matches!(c, ':' | '_'))
}

/// Links to files of the repository, `[text](path)`, that lead nowhere.
fn links(file: &str, text: &str, files: &[String]) -> Vec<String> {
    let mut complaints = Vec::new();
    for link in
        text.split("](").skip(1).filter_map(|rest| rest.split_once(')')).map(|(link, _)| link)
    {
        let path = link.split('#').next().unwrap_or_default().trim_end_matches('/');
        if path.is_empty() || path.contains("://") || path.contains(char::is_whitespace) {
            continue;
        }

        let mut place: Vec<&str> = file.split('/').collect();
        place.pop();
        for part in path.split('/') {
            match part {
                "." => {}
                ".." => drop(place.pop()),
                name => place.push(name),
            }
        }

        let target = place.join("/");
        let below = format!("{target}/");
        if !files.iter().any(|file| *file == target || file.starts_with(&below)) {
            complaints.push(format!("{file} links to {link}, which does not exist"));
        }
    }
    complaints
}

/// A library without tests turns them off, to shorten the build. Cargo would then skip its first test in silence.
fn unbuilt_tests(manifest: &str, text: &str, sources: &[(String, String)]) -> Vec<String> {
    let folder = manifest.replace("Cargo.toml", "src/");
    let library = text.split("\n[").find(|table| table.starts_with("lib]")).unwrap_or_default();

    let mut complaints = Vec::new();
    for (file, source) in sources.iter().filter(|(file, _)| file.starts_with(&folder)) {
        let has_test = source.contains("#[test]") || source.contains("#[tokio::test");
        let fences =
            source.lines().filter(|line| line.contains("/// ```") || line.contains("//! ```"));
        let has_example = fences.step_by(2).any(|opening| !opening.ends_with("text"));

        for (switch, is_needed) in [("test = false", has_test), ("doctest = false", has_example)] {
            if is_needed && library.lines().any(|line| line == switch) {
                complaints.push(format!("{file} has a test; remove `{switch}` from {manifest}"));
            }
        }
    }
    complaints
}
