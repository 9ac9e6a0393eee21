//! `cargo xtask release`: makes the files of a release from one commit, with their checksums.
//!
//! Writes them into `target/release-files`, and publishes nothing. `compat/packages/release/run.py` installs and tries each.

mod files;
mod notices;

use std::path::Path;
use std::process::{Command, ExitCode};

use anyhow::{Context, Result, bail, ensure};

use self::files::{Release, VERSION};
use crate::dist::{Architecture, Dist, done, output};
use crate::packages::{self, BUILDAH, DEBOOTSTRAP, DPKG, NSPAWN, PGREP, PYTHON};
use crate::tidy;

const HELP: &str = "cargo xtask release [--check] [--arch x86_64|aarch64] [--profile PROFILE] [--tag TAG] [--dirty]

Makes an archive, a Debian package, a container image and a Python wheel in target/release-files.
  --check    installs each of them outside the checkout, and sends a first record (needs root or sudo)
  --arch     only this architecture (default: both). The other machine's needs Rust's standard library for it
  --profile  Cargo's profile (default: dist)
  --tag      fails unless the tag is v and the version
  --dirty    allows changes that are not committed
";

pub fn run(arguments: &[String]) -> Result<ExitCode> {
    let mut checks = false;
    let mut may_be_dirty = false;
    let mut profile = "dist";
    let mut architectures = Architecture::ALL.to_vec();
    let mut arguments = arguments.iter().map(String::as_str);
    while let Some(argument) = arguments.next() {
        let mut value = || arguments.next().with_context(|| format!("{argument} needs a value"));
        match argument {
            "--help" | "-h" => {
                print!("{HELP}");
                return Ok(ExitCode::SUCCESS);
            }
            "--check" => checks = true,
            "--dirty" => may_be_dirty = true,
            "--profile" => profile = value()?,
            "--arch" => architectures = vec![Architecture::named(value()?)?],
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

    let root = &tidy::root()?;
    let changes = git(root, &["status", "--porcelain"])?;
    ensure!(
        may_be_dirty || changes.is_empty(),
        "a release is one commit; commit this, or give --dirty:\n{changes}"
    );

    // Before the first build, which takes long.
    architectures.iter().try_for_each(|it| it.prepare())?;
    packages::install(&[&BUILDAH, &DPKG, &PYTHON])?;
    if checks {
        packages::install(&[&DEBOOTSTRAP, &NSPAWN, &PGREP])?;
    }

    let folder = root.join("target/release-files");
    files::empty(&folder)?;

    let time = git(root, &["log", "-1", "--format=%ct"])?;
    for architecture in architectures {
        let dist = Dist::build(root, profile, architecture)?;
        dist.is_static()?;
        Release { root, folder: &folder, dist: &dist, architecture, time: time.trim() }.make()?;
    }

    print!("{}", files::write_checksums(&folder)?);
    if checks {
        done(
            Command::new("python3").arg(root.join("compat/packages/release/run.py")).arg(&folder),
        )?;
    }
    Ok(ExitCode::SUCCESS)
}

fn git(root: &Path, arguments: &[&str]) -> Result<String> {
    output(Command::new("git").args(arguments).current_dir(root))
}
