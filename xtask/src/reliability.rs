//! `cargo xtask reliability`: writes `docs/reliability.md` from the figures that the checks with
//! crashes and faults have left.
//!
//! All figures on the page come from a run. `docs/reliability.json` has the raw ones, and a missing
//! figure is an error.

pub(crate) mod page;

use std::path::Path;
use std::process::{Command, ExitCode};

use anyhow::{Context, Result, bail};
use serde_json::{Map, Value, json};

use crate::{full, paths};

const HELP: &str = "cargo xtask reliability [--render]

Writes docs/reliability.md and docs/reliability.json from the figures of the last runs in this checkout. Run it right after

  cargo xtask full trials schedules kills power damage calls log-dirs chaos chaos-tiered chaos-tls chaos-growing

Each of these checks must have passed on a clean commit, which the page names.

  --render   only writes the page from docs/reliability.json
";

/// The checks of `cargo xtask full` that the page reports on.
const CHECKS: [&str; 11] = [
    "trials",
    "schedules",
    "kills",
    "power",
    "damage",
    "calls",
    "log-dirs",
    "chaos",
    "chaos-tiered",
    "chaos-tls",
    "chaos-growing",
];

/// The files of figures that those checks write.
const REPORTS: [&str; 16] = [
    "trials",
    "kills",
    "kills-plant",
    "calls",
    "calls-plant",
    "log-dirs",
    "log-dirs-plant",
    "damage",
    "damage-plant",
    "power",
    "power-no-syncs",
    "power-no-journal-syncs",
    "chaos",
    "chaos-tiered",
    "chaos-5-nodes",
    "chaos-growth",
];

/// Runs `cargo xtask reliability`: writes `docs/reliability.md` and its raw JSON from the results
/// of the last fault tests. With `--render`, only renders the page from that JSON.
pub(crate) fn run(arguments: &[String]) -> Result<ExitCode> {
    let root = paths::repo_root()?;
    let page_path = root.join("docs/reliability.md");
    let json_path = root.join("docs/reliability.json");

    match arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        [] => {
            let results = collect_results(&root)?;
            write(&page_path, &page::render(&results)?)?;
            write(
                &json_path,
                &format!("{}\n", serde_json::to_string_pretty(&results)?),
            )?;
        }
        ["--render"] => write(&page_path, &page::render_from_json(&read(&json_path)?)?)?,
        ["--help" | "-h"] => print!("{HELP}"),
        _ => bail!("{HELP}"),
    }
    Ok(ExitCode::SUCCESS)
}

/// Merges the JSON reports of all fault tests, and adds the date, the tested commits and the
/// machine.
fn collect_results(root: &Path) -> Result<Value> {
    let mut commits = Map::new();
    for name in CHECKS {
        commits.insert(name.to_owned(), json!(full::passed_commit(root, name)?));
    }

    let mut results = Map::new();
    results.insert(
        "date".to_owned(),
        json!(command_output(&["date", "-u", "+%Y-%m-%d"])?),
    );
    results.insert("commits".to_owned(), Value::Object(commits));
    results.insert("machine".to_owned(), json!(describe_machine()?));

    let directory = paths::reports_dir()?;
    for name in REPORTS {
        let text = read(&directory.join(format!("{name}.json")))?;
        results.insert(name.to_owned(), serde_json::from_str(&text)?);
    }
    Ok(Value::Object(results))
}

fn describe_machine() -> Result<String> {
    let processor = read(Path::new("/proc/cpuinfo"))?;
    let model = processor
        .lines()
        .find_map(|line| line.strip_prefix("model name"));
    let model = model.map_or("", |rest| rest.trim_start_matches([' ', '\t', ':']));
    let cores = std::thread::available_parallelism()?;
    Ok(format!(
        "{cores} cores of {model}, Linux {}",
        command_output(&["uname", "-r"])?
    ))
}

/// The output of a program.
fn command_output(command: &[&str]) -> Result<String> {
    let (program, arguments) = command.split_first().context("no program")?;
    let output = Command::new(program)
        .args(arguments)
        .current_dir(paths::repo_root()?)
        .output()?;
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

#[expect(clippy::disallowed_methods, reason = "automation, not the broker")]
fn write(path: &Path, text: &str) -> Result<()> {
    std::fs::write(path, text).with_context(|| format!("cannot write {}", path.display()))
}

fn read(path: &Path) -> Result<String> {
    std::fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))
}
