//! `cargo xtask dist`: builds the static binary and the root directory of the image, and checks them.
//!
//! Writes `target/dist-static/walser` and `target/dist-static/rootfs/`, which `packaging/Dockerfile`
//! copies. `--check` shows that the binary needs no other files. It runs as an unprivileged user in a
//! directory with nothing but the binary and a hosts file. There it serves under a host name, and its own
//! client finds it by that name. Then the check builds the image and verifies the systemd unit.
//!
//! Does not publish anything. The binary has glibc inside, not musl; docs/design/building.md says why.

mod architecture;
mod commands;

use std::io::Write as _;
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitCode, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};

pub(crate) use self::architecture::Architecture;
pub(crate) use self::commands::{done, output};
use crate::packages::as_root;
use crate::tidy;

const HELP: &str = "cargo xtask dist [--check] [--profile PROFILE]

Builds the static binary (with profile dist by default) into target/dist-static.
  --check  runs it in an empty root directory as an unprivileged user (needs root, or a sudo that asks for
           no password), builds the image with buildah, and verifies the systemd unit
";

/// The host name of the broker in the check; only the hosts file in its root directory has it.
const HOST: &str = "broker.example";
const START_SECONDS_MAX: u64 = 30;

pub fn run(arguments: &[String]) -> Result<ExitCode> {
    let mut check = false;
    let mut profile = "dist".to_owned();
    let mut arguments = arguments.iter();
    while let Some(argument) = arguments.next() {
        match argument.as_str() {
            "--help" | "-h" => {
                print!("{HELP}");
                return Ok(ExitCode::SUCCESS);
            }
            "--check" => check = true,
            "--profile" => profile = arguments.next().context("--profile needs a name")?.clone(),
            other => bail!("unknown argument {other}\n\n{HELP}"),
        }
    }

    let root = tidy::root()?;
    let dist = Dist::build(&root, &profile, Architecture::own()?)?;
    dist.is_static()?;
    if check {
        dist.serves_alone()?;
        dist.with_image(|| dist.check_image())?;
        unit(&root)?;
    }
    Ok(ExitCode::SUCCESS)
}

pub(crate) struct Dist {
    architecture: Architecture,
    dockerfile: PathBuf,
    pub directory: PathBuf,
    pub binary: PathBuf,
}

impl Dist {
    #[expect(clippy::disallowed_methods, reason = "automation, not the broker")]
    pub(crate) fn build(root: &Path, profile: &str, architecture: Architecture) -> Result<Dist> {
        // Only the program itself gets the flag, so its libraries are not compiled again. The next
        // `cargo build` restores the dynamic binary.
        let mut cargo = Command::new("cargo");
        cargo.args(["rustc", "--quiet", "--locked", "--package", "walser", "--bin", "walser"]);
        architecture.select(&mut cargo);
        done(
            cargo
                .args(["--profile", profile, "--", "-Ctarget-feature=+crt-static"])
                .current_dir(root),
        )?;

        let built = root.join("target").join(architecture.target().unwrap_or_default());
        let built = built.join(if profile == "dev" { "debug" } else { profile }).join("walser");
        let directory = root.join("target/dist-static");
        let rootfs = directory.join("rootfs");
        if directory.exists() {
            std::fs::remove_dir_all(&directory)?;
        }

        std::fs::create_dir_all(rootfs.join("var/lib/walser"))?;
        let binary = directory.join("walser");
        // Keeps function names for backtraces, and removes what only a debugger reads.
        done(architecture.tool("strip").arg("--strip-debug").arg(&built).arg("-o").arg(&binary))?;
        std::fs::copy(&binary, rootfs.join("walser"))?;
        let dockerfile = root.join("packaging/Dockerfile");
        Ok(Dist { architecture, dockerfile, directory, binary })
    }

    /// Fails if the binary needs a program interpreter or a library.
    pub(crate) fn is_static(&self) -> Result<()> {
        let said = output(Command::new("readelf").args(["-lWd"]).arg(&self.binary))?;
        if let Some(line) =
            said.lines().find(|line| line.contains("INTERP") || line.contains("(NEEDED)"))
        {
            bail!("{} is not static: {}", self.binary.display(), line.trim());
        }
        let mb = self.binary.metadata()?.len() as f64 / 1e6;
        println!("dist: {} is static, {mb:.1} MB", self.binary.display());
        Ok(())
    }

    /// The value of an instruction in the Dockerfile.
    fn said(&self, word: &str) -> Result<String> {
        let text = std::fs::read_to_string(&self.dockerfile)?;
        let line = text.lines().find_map(|line| line.strip_prefix(word));
        Ok(line.with_context(|| format!("the Dockerfile has no line {word}"))?.trim().to_owned())
    }

    /// Starts a broker in an empty root directory, and lets its own client find it by name.
    #[expect(clippy::disallowed_methods, reason = "automation, not the broker")]
    fn serves_alone(&self) -> Result<()> {
        let user = self.said("USER")?;
        let data = self.said("VOLUME")?;
        let root = self.directory.join("root");
        std::fs::create_dir_all(root.join(data.trim_start_matches('/')))?;
        std::fs::create_dir_all(root.join("etc"))?;
        std::fs::copy(&self.binary, root.join("walser"))?;
        std::fs::write(root.join("etc/hosts"), format!("127.0.0.1 {HOST}\n"))?;

        let directory = root.join(data.trim_start_matches('/'));
        done(as_root("chown").arg(&user).arg(&directory))?;
        let port = TcpListener::bind("127.0.0.1:0")?.local_addr()?.port();
        let address = format!("{HOST}:{port}");
        let walser = |arguments: &[&str]| {
            let mut command = as_root("env");
            command
                .args(["-i", "PATH=/usr/sbin:/usr/bin:/sbin:/bin"])
                .arg(format!("WALSER_LOG_DIRS={data}"))
                .arg(format!("WALSER_LISTENERS=PLAINTEXT://{address}"))
                .arg("WALSER_ALLOW_INSECURE_LISTENERS=true")
                .arg(format!("WALSER_BOOTSTRAP_SERVER={address}"))
                .arg("chroot")
                .arg(format!("--userspec={user}"))
                .arg(&root)
                .arg("/walser")
                .args(arguments)
                .stdin(Stdio::null());
            command
        };

        let mut broker = Broker(walser(&["start"]).stdout(Stdio::null()).spawn()?);
        let start = Instant::now();
        while TcpStream::connect(("127.0.0.1", port)).is_err() {
            if let Some(ended) = broker.0.try_wait()? {
                bail!("the static binary does not start in an empty root directory: {ended}");
            }
            if start.elapsed() > Duration::from_secs(START_SECONDS_MAX) {
                bail!("the static binary does not listen after {START_SECONDS_MAX} s");
            }
            std::thread::sleep(Duration::from_millis(20));
        }

        output(&mut walser(&["topic", "create", "alone"]))?;
        // The broker advertises the name too, so the client resolves it twice.
        let described = output(&mut walser(&["topic", "describe", "alone"]))?;
        if !described.contains("durability") {
            bail!("`topic describe` printed: {described}");
        }

        let mut produce = walser(&["topic", "produce", "alone"]);
        let mut produce = produce.stdin(Stdio::piped()).spawn()?;
        produce.stdin.take().context("a pipe")?.write_all(b"one\n")?;
        if !produce.wait()?.success() {
            bail!("`topic produce` failed in an empty root directory");
        }

        let consume = ["topic", "consume", "alone", "--from", "start", "--max", "1"];
        let read = output(&mut walser(&consume))?;
        if read != "one\n" {
            bail!("`topic consume` printed: {read:?}");
        }

        broker.stop()?;
        println!("dist: serves as user {user} under a host name in an empty root directory");
        Ok(())
    }

    fn buildah(&self, arguments: &[&str]) -> Command {
        let mut command = as_root("buildah");
        let storage = self.directory.join("buildah");
        command.args(["--storage-driver", "vfs", "--root"]).arg(storage.join("root"));
        command.arg("--runroot").arg(storage.join("run")).args(arguments).stdin(Stdio::null());
        command
    }

    /// Builds the image `walser`, and deletes it after `work`.
    fn with_image(&self, work: impl FnOnce() -> Result<()>) -> Result<()> {
        let ignore = self.directory.join("ignore");
        write(&ignore, "*\n!rootfs\n")?;
        let mut build = self.buildah(&["bud", "--isolation=chroot", "-q", "-t", "walser"]);
        build.args(["--arch", self.architecture.debian, "--ignorefile"]).arg(ignore);
        let outcome =
            output(build.arg("-f").arg(&self.dockerfile).arg(&self.directory)).and_then(|_| work());
        output(&mut self.buildah(&["rm", "-a"]))?;
        done(as_root("rm").arg("-r").arg(self.directory.join("buildah")))?;
        outcome
    }

    /// Writes the image as a file for `docker load`.
    pub(crate) fn save_image(&self, path: &Path, tag: &str) -> Result<()> {
        let destination = format!("docker-archive:{}:walser:{tag}", path.display());
        self.with_image(|| {
            output(&mut self.buildah(&["push", "-q", "walser", &destination])).map(drop)
        })
    }

    /// Checks the image's user, its volume and that its binary runs.
    fn check_image(&self) -> Result<()> {
        let buildah = |arguments: &[&str]| self.buildah(arguments);
        let said = output(&mut buildah(&["inspect", "--type", "image", "walser"]))?;
        let said: serde_json::Value = serde_json::from_str(&said)?;
        let config = &said["OCIv1"]["config"];
        let user = self.said("USER")?;
        if config["User"].as_str() != Some(&user) {
            bail!("the image runs as {}", config["User"]);
        }
        if config["Volumes"].get(self.said("VOLUME")?).is_none() {
            bail!("the image has the volumes {}", config["Volumes"]);
        }

        let container = output(&mut buildah(&["from", "--pull-never", "walser"]))?;
        let version = ["run", "--isolation=chroot", container.trim(), "--", "/walser", "--version"];
        let version = output(&mut buildah(&version))?;
        let mounted = output(&mut buildah(&["mount", container.trim()]))?;
        let data = format!("{}{}", mounted.trim(), self.said("VOLUME")?);
        let owner = output(as_root("stat").args(["-c", "%u:%g", &data]))?;
        if owner.trim() != user {
            bail!("the volume belongs to {}, the broker runs as {user}", owner.trim());
        }

        println!("dist: the image runs {} as user {user}", version.trim());
        Ok(())
    }
}

/// Verifies the systemd unit. systemd checks that the program exists, so a copy of the unit names another one.
#[expect(clippy::disallowed_methods, reason = "automation, not the broker")]
fn unit(root: &Path) -> Result<()> {
    let unit = std::fs::read_to_string(root.join("packaging/walser.service"))?;
    let directory = root.join("target/dist-static/unit");
    std::fs::create_dir_all(&directory)?;
    let copy = directory.join("walser.service");
    write(&copy, &unit.replace("/usr/local/bin/walser ", "/bin/true "))?;

    let mut verify = Command::new("systemd-analyze");
    let ended = verify.args(["verify", "--man=no"]).arg(&copy).output();
    let ended = ended.context("systemd-analyze is missing (package systemd)")?;
    let said = String::from_utf8_lossy(&ended.stderr);
    if !ended.status.success() || said.contains("walser.service") {
        bail!("systemd-analyze verify: {said}");
    }

    println!("dist: the systemd unit is valid");
    Ok(())
}

/// A broker that is stopped when this is dropped.
struct Broker(Child);

impl Broker {
    fn stop(&mut self) -> Result<()> {
        done(as_root("kill").arg("-TERM").arg(self.0.id().to_string()))?;
        let ended = self.0.wait()?;
        if !ended.success() {
            bail!("the broker ended with {ended} after SIGTERM");
        }
        Ok(())
    }
}

impl Drop for Broker {
    fn drop(&mut self) {
        if let Ok(None) = self.0.try_wait() {
            let _ = self.stop();
        }
    }
}

#[expect(clippy::disallowed_methods, reason = "automation, not the broker")]
fn write(path: &Path, text: &str) -> Result<()> {
    std::fs::write(path, text).with_context(|| path.display().to_string())
}
