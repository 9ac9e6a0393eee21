//! The archive, the Debian package, the image and the wheel of one architecture.
#![expect(clippy::disallowed_methods, reason = "automation, not the broker")]

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use super::notices;
use crate::dist::{Architecture, Dist, done, output};

pub(super) const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The file with the licences of others.
const NOTICES: &str = "NOTICES";

/// For each shell: its file in the archive, and where Debian wants it.
const COMPLETIONS: [(&str, &str, &str); 3] = [
    ("bash", "walser.bash", "usr/share/bash-completion/completions/walser"),
    ("zsh", "_walser", "usr/share/zsh/vendor-completions/_walser"),
    ("fish", "walser.fish", "usr/share/fish/vendor_completions.d/walser.fish"),
];

pub(super) struct Release<'a> {
    pub root: &'a Path,
    pub folder: &'a Path,
    pub dist: &'a Dist,
    pub architecture: Architecture,
    /// Of the commit, in seconds since 1970. The packed files get it.
    pub time: &'a str,
}

impl Release<'_> {
    pub(super) fn make(&self) -> Result<()> {
        let name = format!("walser-{VERSION}-{}-linux", self.architecture.name);
        let unpacked = self.archive(&name)?;
        self.debian_package(&unpacked)?;
        self.wheel(&unpacked)?;
        for file in ["LICENSE", NOTICES] {
            copy(&unpacked.join(file), &self.dist.directory.join("rootfs").join(file))?;
        }
        self.dist.save_image(&self.folder.join(format!("{name}-image.tar")), VERSION)
    }

    /// Returns the folder that the archive has.
    fn archive(&self, name: &str) -> Result<PathBuf> {
        let stage = self.stage("archive")?;
        let top = stage.join(name);
        copy(&self.dist.binary, &top.join("walser"))?;
        copy(&self.root.join("LICENSE"), &top.join("LICENSE"))?;
        write(&top.join(NOTICES), &notices::text(self.root, self.architecture)?)?;
        copy(&self.root.join("packaging/walser.service"), &top.join("walser.service"))?;

        let walser = || self.architecture.command(&self.dist.binary);
        output(walser().arg("man").arg(top.join("man")))?;
        for (shell, file, _) in COMPLETIONS {
            write(
                &top.join("completions").join(file),
                &output(walser().args(["completions", shell]))?,
            )?;
        }

        let mut tar = Command::new("tar");
        tar.args(["--sort=name", "--owner=0", "--group=0", "--numeric-owner", "--mode=go-w,a+rX"]);
        tar.arg(format!("--mtime=@{}", self.time))
            .arg("-czf")
            .arg(self.folder.join(format!("{name}.tar.gz")));
        done(tar.arg(name).current_dir(stage))?;
        Ok(top)
    }

    fn debian_package(&self, archive: &Path) -> Result<()> {
        let stage = self.stage("debian")?;
        let ours = self.root.join("packaging/debian");
        copy(&archive.join("walser"), &stage.join("usr/bin/walser"))?;
        copy(&archive.join("LICENSE"), &stage.join("usr/share/doc/walser/copyright"))?;
        copy(&archive.join(NOTICES), &stage.join("usr/share/doc/walser").join(NOTICES))?;

        let unit = fs::read_to_string(archive.join("walser.service"))?;
        write(
            &stage.join("usr/lib/systemd/system/walser.service"),
            &unit.replace("/usr/local/bin/", "/usr/bin/"),
        )?;
        for (_, file, place) in COMPLETIONS {
            copy(&archive.join("completions").join(file), &stage.join(place))?;
        }

        copy_files(&archive.join("man"), &stage.join("usr/share/man/man1"))?;
        done(Command::new("gzip").arg("-9nr").arg(stage.join("usr/share/man")))?;
        copy_files(&ours, &stage.join("DEBIAN"))?;
        let control = fs::read_to_string(ours.join("control"))?;
        let control = control
            .replace("{version}", VERSION)
            .replace("{architecture}", self.architecture.debian);
        write(&stage.join("DEBIAN/control"), &control)?;
        done(Command::new("chmod").args(["-R", "go-w,a+rX"]).arg(&stage))?;
        let mut pack = Command::new("dpkg-deb");
        pack.args(["--root-owner-group", "-Zgzip", "--build"]).arg(stage).arg(self.folder);
        output(pack.env("SOURCE_DATE_EPOCH", self.time)).map(drop)
    }

    /// `pack_wheel.py` says why maturin does not pack it.
    fn wheel(&self, archive: &Path) -> Result<()> {
        let project = self.root.join("packaging/python");
        let tools = self.stage("wheel-tools")?;
        done(Command::new("python3").args(["-m", "venv"]).arg(&tools))?;

        let mut pip = Command::new(tools.join("bin/pip"));
        output(pip.args(["install", "-r"]).arg(project.join("requirements.txt")))?;

        let mut pack = Command::new(tools.join("bin/python"));
        pack.arg(project.join("pack_wheel.py"));
        pack.arg(archive).arg(self.architecture.name).arg(self.folder);
        output(pack.env("SOURCE_DATE_EPOCH", self.time)).map(drop)
    }

    /// An empty folder to put a package together in.
    fn stage(&self, name: &str) -> Result<PathBuf> {
        let folder = self.dist.directory.join(name);
        empty(&folder).map(|()| folder)
    }
}

/// Writes `SHA256SUMS` for the files of a folder, and returns it.
pub(super) fn write_checksums(folder: &Path) -> Result<String> {
    let mut names =
        fs::read_dir(folder)?.map(|it| Ok(it?.file_name())).collect::<Result<Vec<_>>>()?;
    names.sort();
    let sums = output(Command::new("sha256sum").args(names).current_dir(folder))?;
    write(&folder.join("SHA256SUMS"), &sums).map(|()| sums)
}

pub(super) fn empty(folder: &Path) -> Result<()> {
    if folder.exists() {
        fs::remove_dir_all(folder)?;
    }
    Ok(fs::create_dir_all(folder)?)
}

fn write(path: &Path, text: &str) -> Result<()> {
    path.parent().map_or(Ok(()), fs::create_dir_all)?;
    fs::write(path, text).with_context(|| path.display().to_string())
}

fn copy(from: &Path, to: &Path) -> Result<()> {
    to.parent().map_or(Ok(()), fs::create_dir_all)?;
    fs::copy(from, to).map(drop).with_context(|| from.display().to_string())
}

/// Leaves out the folders in it.
fn copy_files(from: &Path, to: &Path) -> Result<()> {
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        if entry.file_type()?.is_file() {
            copy(&entry.path(), &to.join(entry.file_name()))?;
        }
    }
    Ok(())
}
