//! The archive, the Debian package, the image and the wheel of one architecture.
#![expect(clippy::disallowed_methods, reason = "automation, not the broker")]

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use super::notices;
use crate::commands::{capture_stdout, run_checked};
use crate::dist::{Architecture, StaticBuild};

pub(super) const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The file with the licences of others.
const NOTICES: &str = "NOTICES";

/// For each shell: its file in the archive, and where Debian wants it.
const COMPLETIONS: [(&str, &str, &str); 3] = [
    (
        "bash",
        "walser.bash",
        "usr/share/bash-completion/completions/walser",
    ),
    ("zsh", "_walser", "usr/share/zsh/vendor-completions/_walser"),
    (
        "fish",
        "walser.fish",
        "usr/share/fish/vendor_completions.d/walser.fish",
    ),
];

pub(super) struct Release<'a> {
    pub root: &'a Path,
    pub output_dir: &'a Path,
    pub dist: &'a StaticBuild,
    pub architecture: Architecture,
    /// In seconds since 1970. The packed files get it as their modification time.
    pub commit_time: &'a str,
}

impl Release<'_> {
    /// Builds the tar archive, the Debian package, the Python wheel and the container image of one
    /// architecture.
    pub(super) fn build_packages(&self) -> Result<()> {
        let name = format!("walser-{VERSION}-{}-linux", self.architecture.name);
        let unpacked = self.build_archive(&name)?;
        self.build_debian_package(&unpacked)?;
        self.build_wheel(&unpacked)?;
        for file in ["LICENSE", NOTICES] {
            copy(
                &unpacked.join(file),
                &self.dist.directory.join("rootfs").join(file),
            )?;
        }
        self.dist
            .save_image(&self.output_dir.join(format!("{name}-image.tar")), VERSION)
    }

    /// Builds a reproducible `.tar.gz` with the binary, licences, systemd unit, man pages and shell
    /// completions. Returns the directory with its unpacked contents.
    fn build_archive(&self, name: &str) -> Result<PathBuf> {
        let stage = self.create_staging_dir("archive")?;
        let contents = stage.join(name);
        copy(&self.dist.binary, &contents.join("walser"))?;
        copy(&self.root.join("LICENSE"), &contents.join("LICENSE"))?;
        write(
            &contents.join(NOTICES),
            &notices::render(self.root, self.architecture)?,
        )?;
        copy(
            &self.root.join("packaging/walser.service"),
            &contents.join("walser.service"),
        )?;

        let walser = || self.architecture.command(&self.dist.binary);
        capture_stdout(walser().arg("man").arg(contents.join("man")))?;
        for (shell, file, _) in COMPLETIONS {
            write(
                &contents.join("completions").join(file),
                &capture_stdout(walser().args(["completions", shell]))?,
            )?;
        }

        let mut tar = Command::new("tar");
        tar.args([
            "--sort=name",
            "--owner=0",
            "--group=0",
            "--numeric-owner",
            "--mode=go-w,a+rX",
        ]);
        tar.arg(format!("--mtime=@{}", self.commit_time))
            .arg("-czf")
            .arg(self.output_dir.join(format!("{name}.tar.gz")));
        run_checked(tar.arg(name).current_dir(stage))?;
        Ok(contents)
    }

    /// Builds the Debian package from the unpacked contents of the tar archive.
    fn build_debian_package(&self, archive: &Path) -> Result<()> {
        let stage = self.create_staging_dir("debian")?;
        let control_dir = self.root.join("packaging/debian");
        copy(&archive.join("walser"), &stage.join("usr/bin/walser"))?;
        copy(
            &archive.join("LICENSE"),
            &stage.join("usr/share/doc/walser/copyright"),
        )?;
        copy(
            &archive.join(NOTICES),
            &stage.join("usr/share/doc/walser").join(NOTICES),
        )?;

        let unit = fs::read_to_string(archive.join("walser.service"))?;
        write(
            &stage.join("usr/lib/systemd/system/walser.service"),
            &unit.replace("/usr/local/bin/", "/usr/bin/"),
        )?;
        for (_, file, install_path) in COMPLETIONS {
            copy(
                &archive.join("completions").join(file),
                &stage.join(install_path),
            )?;
        }

        copy_files(&archive.join("man"), &stage.join("usr/share/man/man1"))?;
        run_checked(
            Command::new("gzip")
                .arg("-9nr")
                .arg(stage.join("usr/share/man")),
        )?;
        copy_files(&control_dir, &stage.join("DEBIAN"))?;
        let control = fs::read_to_string(control_dir.join("control"))?;
        let control = control
            .replace("{version}", VERSION)
            .replace("{architecture}", self.architecture.debian_name);
        write(&stage.join("DEBIAN/control"), &control)?;
        run_checked(Command::new("chmod").args(["-R", "go-w,a+rX"]).arg(&stage))?;
        let mut pack = Command::new("dpkg-deb");
        pack.args(["--root-owner-group", "-Zgzip", "--build"])
            .arg(stage)
            .arg(self.output_dir);
        capture_stdout(pack.env("SOURCE_DATE_EPOCH", self.commit_time)).map(drop)
    }

    /// Builds the Python wheel from the unpacked archive, with tools in a fresh virtual
    /// environment. `pack_wheel.py` says why maturin does not pack it.
    fn build_wheel(&self, archive: &Path) -> Result<()> {
        let project = self.root.join("packaging/python");
        let venv = self.create_staging_dir("wheel-tools")?;
        run_checked(Command::new("python3").args(["-m", "venv"]).arg(&venv))?;

        let mut pip = Command::new(venv.join("bin/pip"));
        capture_stdout(
            pip.args(["install", "-r"])
                .arg(project.join("requirements.txt")),
        )?;

        let mut pack = Command::new(venv.join("bin/python"));
        pack.arg(project.join("pack_wheel.py"));
        pack.arg(archive)
            .arg(self.architecture.name)
            .arg(self.output_dir);
        capture_stdout(pack.env("SOURCE_DATE_EPOCH", self.commit_time)).map(drop)
    }

    /// Creates an empty directory in which to assemble a package.
    fn create_staging_dir(&self, name: &str) -> Result<PathBuf> {
        let directory = self.dist.directory.join(name);
        create_empty_dir(&directory).map(|()| directory)
    }
}

/// Writes `SHA256SUMS` for the files of a directory, and returns its text.
pub(super) fn write_checksums(directory: &Path) -> Result<String> {
    let mut names = fs::read_dir(directory)?
        .map(|entry| Ok(entry?.file_name()))
        .collect::<Result<Vec<_>>>()?;
    names.sort();
    let sums = capture_stdout(Command::new("sha256sum").args(names).current_dir(directory))?;
    write(&directory.join("SHA256SUMS"), &sums).map(|()| sums)
}

pub(super) fn create_empty_dir(directory: &Path) -> Result<()> {
    if directory.exists() {
        fs::remove_dir_all(directory)?;
    }
    Ok(fs::create_dir_all(directory)?)
}

fn write(path: &Path, text: &str) -> Result<()> {
    path.parent().map_or(Ok(()), fs::create_dir_all)?;
    fs::write(path, text).with_context(|| path.display().to_string())
}

fn copy(from: &Path, to: &Path) -> Result<()> {
    to.parent().map_or(Ok(()), fs::create_dir_all)?;
    fs::copy(from, to)
        .map(drop)
        .with_context(|| from.display().to_string())
}

/// Copies the files of a directory, without its subdirectories.
fn copy_files(from: &Path, to: &Path) -> Result<()> {
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        if entry.file_type()?.is_file() {
            copy(&entry.path(), &to.join(entry.file_name()))?;
        }
    }
    Ok(())
}
