//! `cargo xtask reliability`: writes `docs/reliability.md` from the figures that the checks with crashes and faults have left.
//!
//! All figures on the page come from a run. `docs/reliability.json` has the raw ones, and a missing figure
//! is an error.

mod page;

use std::path::Path;
use std::process::{Command, ExitCode};

use anyhow::{Context, Result, bail};
use serde_json::{Map, Value, json};

use crate::{crash, full, tidy};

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

pub(crate) fn run(arguments: &[String]) -> Result<ExitCode> {
    let root = tidy::root()?;
    let page = root.join("docs/reliability.md");
    let kept = root.join("docs/reliability.json");

    match arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        [] => {
            let figures = collect(&root)?;
            write(&page, &page::render(&figures)?)?;
            write(&kept, &format!("{}\n", serde_json::to_string_pretty(&figures)?))?;
        }
        ["--render"] => write(&page, &page_of(&read(&kept)?)?)?,
        ["--help" | "-h"] => print!("{HELP}"),
        _ => bail!("{HELP}"),
    }
    Ok(ExitCode::SUCCESS)
}

/// The page out of the text of docs/reliability.json.
pub(crate) fn page_of(figures: &str) -> Result<String> {
    page::render(&serde_json::from_str(figures)?)
}

/// Reads the figures of all runs, and adds when, of what and where they were measured.
fn collect(root: &Path) -> Result<Value> {
    let mut commits = Map::new();
    for name in CHECKS {
        commits.insert(name.to_owned(), json!(full::passed_commit(root, name)?));
    }

    let mut figures = Map::new();
    figures.insert("date".to_owned(), json!(said(&["date", "-u", "+%Y-%m-%d"])?));
    figures.insert("commits".to_owned(), Value::Object(commits));
    figures.insert("machine".to_owned(), json!(machine()?));

    let directory = crash::reports()?;
    for name in REPORTS {
        let text = read(&directory.join(format!("{name}.json")))?;
        figures.insert(name.to_owned(), serde_json::from_str(&text)?);
    }
    Ok(Value::Object(figures))
}

fn machine() -> Result<String> {
    let processor = read(Path::new("/proc/cpuinfo"))?;
    let model = processor.lines().find_map(|line| line.strip_prefix("model name"));
    let model = model.map_or("", |rest| rest.trim_start_matches([' ', '\t', ':']));
    let cores = std::thread::available_parallelism()?;
    Ok(format!("{cores} cores of {model}, Linux {}", said(&["uname", "-r"])?))
}

/// The output of a program.
fn said(command: &[&str]) -> Result<String> {
    let (program, arguments) = command.split_first().context("no program")?;
    let output = Command::new(program).args(arguments).current_dir(tidy::root()?).output()?;
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

#[expect(clippy::disallowed_methods, reason = "automation, not the broker")]
fn write(path: &Path, text: &str) -> Result<()> {
    std::fs::write(path, text).with_context(|| format!("cannot write {}", path.display()))
}

fn read(path: &Path) -> Result<String> {
    std::fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))
}
