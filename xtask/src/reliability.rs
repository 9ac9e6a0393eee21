//! `cargo xtask reliability`: runs every way of `cargo xtask crash` and writes `docs/reliability.md` from
//! their figures.
//!
//! All figures on the page come from a run. `docs/reliability.json` has the raw ones, and a missing figure
//! is an error.

mod page;

use std::path::Path;
use std::process::{Command, ExitCode};

use anyhow::{Context, Result, bail};
use serde_json::{Map, Value, json};

use crate::{crash, tidy};

const HELP: &str = "cargo xtask reliability [--collect | --chaos | --mistakes | --render]

Runs the crash tests in their full size and writes docs/reliability.md and docs/reliability.json. The figures of the
cluster stay as they are.
  --collect  runs nothing, and writes both from the last figures of each way
  --chaos    runs nothing, and takes over the figures of the last `cargo xtask chaos`, which needs an idle machine
  --mistakes runs nothing, and takes over the counts of its last runs with three and five nodes
  --render   runs nothing, and writes the page from docs/reliability.json
";

/// The files of figures that the runs write.
const REPORTS: [&str; 12] = [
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
];

pub(crate) fn run(arguments: &[String]) -> Result<ExitCode> {
    let root = tidy::root()?;
    let page = root.join("docs/reliability.md");
    let kept = root.join("docs/reliability.json");
    let before: Value = serde_json::from_str(&read(&kept)?)?;
    let keep = |mut figures: Value| {
        for name in ["chaos", "mistakes"] {
            if figures[name].is_null() {
                figures[name] = before[name].clone();
            }
        }
        write(&page, &page::render(&figures)?)?;
        write(&kept, &format!("{}\n", serde_json::to_string_pretty(&figures)?))
    };

    let replace = |name: &str, value: Value| {
        let mut figures = before.clone();
        figures[name] = value;
        keep(figures)
    };

    match arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        [] => keep(measure()?)?,
        ["--collect"] => {
            keep(collect("separate runs of each check, possibly of earlier commits")?)?;
        }
        // A cluster needs an hour and a machine of its own, so it is run by itself.
        ["--chaos"] => replace("chaos", chaos_run("chaos.json")?.into())?,
        ["--mistakes"] => {
            let mut runs = [chaos_run("chaos.json")?, chaos_run("chaos-5-nodes.json")?];
            for run in &mut runs {
                run.remove("pauses");
            }
            replace("mistakes", json!(runs))?;
        }
        ["--render"] => write(&page, &page::render(&before)?)?,
        ["--help" | "-h"] => print!("{HELP}"),
        _ => bail!("{HELP}"),
    }
    Ok(ExitCode::SUCCESS)
}

/// The page out of the text of docs/reliability.json.
pub(crate) fn page_of(figures: &str) -> Result<String> {
    page::render(&serde_json::from_str(figures)?)
}

/// Runs everything.
fn measure() -> Result<Value> {
    let directory = crash::reports()?;
    for name in REPORTS {
        // The page must not have figures of an earlier run.
        remove(&directory.join(format!("{name}.json")))?;
    }

    for way in crash::WAYS {
        if crash::full(way)? != ExitCode::SUCCESS {
            bail!("cargo xtask crash {way} failed");
        }
    }
    collect("one run of `cargo xtask reliability`")
}

/// Reads the figures of all runs.
fn collect(how: &str) -> Result<Value> {
    let directory = crash::reports()?;
    let mut figures = circumstances()?;
    figures.insert("how".to_owned(), json!(how));
    for name in REPORTS {
        let text = read(&directory.join(format!("{name}.json")))?;
        figures.insert(name.to_owned(), serde_json::from_str(&text)?);
    }
    Ok(Value::Object(figures))
}

/// The figures of a run of `cargo xtask chaos`.
fn chaos_run(name: &str) -> Result<Map<String, Value>> {
    let mut run: Map<String, Value> = serde_json::from_str(&read(&crash::reports()?.join(name))?)?;
    run.extend(circumstances()?);
    Ok(run)
}

/// When, of what and where figures were measured.
fn circumstances() -> Result<Map<String, Value>> {
    let mut figures = Map::new();
    figures.insert("date".to_owned(), json!(said(&["date", "-u", "+%Y-%m-%d"])?));
    figures.insert("commit".to_owned(), json!(said(&["git", "rev-parse", "--short", "HEAD"])?));
    figures.insert("machine".to_owned(), json!(machine()?));
    Ok(figures)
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

#[expect(clippy::disallowed_methods, reason = "automation, not the broker")]
fn remove(path: &Path) -> Result<()> {
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(error).with_context(|| format!("cannot remove {}", path.display()))
        }
        _ => Ok(()),
    }
}
