//! `cargo xtask release`: makes the files of a release from one commit, with their checksums.
//!
//! Writes them into `target/release-files`, and publishes nothing. `compat/packages/release/run.py`
//! installs and tries each.

mod files;
mod notices;

use std::path::Path;
use std::process::{Command, ExitCode};

use anyhow::{Context, Result, bail, ensure};

use self::files::{Release, VERSION};
use crate::commands::{capture_stdout, run_checked};
use crate::dist::{Architecture, StaticBuild};
use crate::packages::{self, BUILDAH, DEBOOTSTRAP, DPKG, NSPAWN, PGREP, PYTHON};
use crate::paths;

const HELP: &str = "cargo xtask release [--check] [--arch x86_64|aarch64] [--profile PROFILE] [--tag TAG] [--dirty]

Makes an archive, a Debian package, a container image and a Python wheel in target/release-files.
  --check    installs each of them outside the checkout, and sends a first record (needs root or sudo)
  --arch     only this architecture (default: both). The other machine's needs Rust's standard library for it
  --profile  Cargo's profile (default: dist)
  --tag      fails unless the tag is v and the version
  --dirty    allows changes that are not committed
";

/// Runs `cargo xtask release`: builds the archive, Debian package, container image and wheel of
/// each architecture, and their checksums. With `--check`, also installs and tries them.
pub fn run(arguments: &[String]) -> Result<ExitCode> {
    let mut runs_checks = false;
    let mut may_be_dirty = false;
    let mut profile = "dist";
    let mut architectures = Architecture::ALL.to_vec();
    let mut arguments = arguments.iter().map(String::as_str);
    while let Some(argument) = arguments.next() {
        let mut value = || {
            arguments
                .next()
                .with_context(|| format!("{argument} needs a value"))
        };
        match argument {
            "--help" | "-h" => {
                print!("{HELP}");
                return Ok(ExitCode::SUCCESS);
            }
            "--check" => runs_checks = true,
            "--dirty" => may_be_dirty = true,
            "--profile" => profile = value()?,
            "--arch" => architectures = vec![Architecture::from_name(value()?)?],
            "--tag" => {
                let tag = value()?;
                ensure!(
                    tag == format!("v{VERSION}"),
                    "the tag is {tag}, but Cargo.toml has the version {VERSION}"
                );
                ensure!(
                    !include_str!("../../CHANGELOG.md").contains("(not released yet)"),
                    "CHANGELOG.md calls {VERSION} not released yet"
                );
            }
            other => bail!("unknown argument {other}\n\n{HELP}"),
        }
    }

    let root = &paths::repo_root()?;
    let changes = git(root, &["status", "--porcelain"])?;
    ensure!(
        may_be_dirty || changes.is_empty(),
        "a release is one commit; commit this, or give --dirty:\n{changes}"
    );

    // Before the first build, which takes long.
    architectures
        .iter()
        .try_for_each(|architecture| architecture.install_cross_tools())?;
    packages::install(&[&BUILDAH, &DPKG, &PYTHON])?;
    if runs_checks {
        packages::install(&[&DEBOOTSTRAP, &NSPAWN, &PGREP])?;
    }

    let output_dir = root.join("target/release-files");
    files::create_empty_dir(&output_dir)?;

    let commit_time = git(root, &["log", "-1", "--format=%ct"])?;
    for architecture in architectures {
        let dist = StaticBuild::build(root, profile, architecture)?;
        dist.ensure_static()?;
        Release {
            root,
            output_dir: &output_dir,
            dist: &dist,
            architecture,
            commit_time: commit_time.trim(),
        }
        .build_packages()?;
    }

    print!("{}", files::write_checksums(&output_dir)?);
    if runs_checks {
        run_checked(
            Command::new("python3")
                .arg(root.join("compat/packages/release/run.py"))
                .arg(&output_dir),
        )?;
    }
    Ok(ExitCode::SUCCESS)
}

fn git(root: &Path, arguments: &[&str]) -> Result<String> {
    capture_stdout(Command::new("git").args(arguments).current_dir(root))
}
