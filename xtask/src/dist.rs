//! `cargo xtask dist`: builds the static binary and the root directory of the image, and checks
//! them.
//!
//! Writes `target/dist-static/walser` and `target/dist-static/rootfs/`, which
//! `packaging/Dockerfile` copies. `--check` shows that the binary needs no other files. It runs as
//! an unprivileged user in a directory with nothing but the binary and a hosts file. There it
//! serves under a host name, and its own client finds it by that name. Then the check builds the
//! image and verifies the systemd unit.
//!
//! Does not publish anything. The binary has glibc inside, not musl; docs/design/building.md says
//! why.

mod architecture;

use std::io::Write as _;
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitCode, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};

pub(crate) use self::architecture::Architecture;
use crate::commands::{capture_stdout, run_checked};
use crate::packages::as_root;
use crate::paths;

const HELP: &str = "cargo xtask dist [--check] [--profile PROFILE]

Builds the static binary (with profile dist by default) into target/dist-static.
  --check  runs it in an empty root directory as an unprivileged user (needs root, or a sudo that asks for
           no password), builds the image with buildah, and verifies the systemd unit
";

/// The host name of the broker in the check; only the hosts file in its root directory has it.
const HOST: &str = "broker.example";
const START_SECONDS_MAX: u64 = 30;

/// Runs `cargo xtask dist`: builds the static binary. With `--check`, also tests it in an empty
/// root directory, and checks the container image and the systemd unit.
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

    let root = paths::repo_root()?;
    let dist = StaticBuild::build(&root, &profile, Architecture::host()?)?;
    dist.ensure_static()?;
    if check {
        dist.check_in_chroot()?;
        dist.with_image(|| dist.check_image())?;
        verify_systemd_unit(&root)?;
    }
    Ok(ExitCode::SUCCESS)
}

/// A statically linked broker binary, and the root directory of its container image.
pub(crate) struct StaticBuild {
    architecture: Architecture,
    dockerfile: PathBuf,
    pub directory: PathBuf,
    pub binary: PathBuf,
}

impl StaticBuild {
    /// Builds a stripped, statically linked broker in `target/dist-static`, and the root directory
    /// of its container image.
    #[expect(clippy::disallowed_methods, reason = "automation, not the broker")]
    pub(crate) fn build(
        root: &Path,
        profile: &str,
        architecture: Architecture,
    ) -> Result<StaticBuild> {
        // Only the program itself gets the flag, so its libraries are not compiled again. The next
        // `cargo build` restores the dynamic binary.
        let mut cargo = Command::new("cargo");
        cargo.args([
            "rustc",
            "--quiet",
            "--locked",
            "--package",
            "walser",
            "--bin",
            "walser",
        ]);
        architecture.configure_cargo(&mut cargo);
        run_checked(
            cargo
                .args(["--profile", profile, "--", "-Ctarget-feature=+crt-static"])
                .current_dir(root),
        )?;

        let cargo_output = root
            .join("target")
            .join(architecture.cross_target().unwrap_or_default());
        let cargo_output = cargo_output
            .join(if profile == "dev" { "debug" } else { profile })
            .join("walser");
        let directory = root.join("target/dist-static");
        let rootfs = directory.join("rootfs");
        if directory.exists() {
            std::fs::remove_dir_all(&directory)?;
        }

        std::fs::create_dir_all(rootfs.join("var/lib/walser"))?;
        let binary = directory.join("walser");
        // Keeps function names for backtraces, and removes what only a debugger reads.
        run_checked(
            architecture
                .binutils_command("strip")
                .arg("--strip-debug")
                .arg(&cargo_output)
                .arg("-o")
                .arg(&binary),
        )?;
        std::fs::copy(&binary, rootfs.join("walser"))?;
        let dockerfile = root.join("packaging/Dockerfile");
        Ok(StaticBuild {
            architecture,
            dockerfile,
            directory,
            binary,
        })
    }

    /// Fails if the binary needs a program interpreter or a library.
    pub(crate) fn ensure_static(&self) -> Result<()> {
        let elf_headers = capture_stdout(Command::new("readelf").args(["-lWd"]).arg(&self.binary))?;
        if let Some(line) = elf_headers
            .lines()
            .find(|line| line.contains("INTERP") || line.contains("(NEEDED)"))
        {
            bail!("{} is not static: {}", self.binary.display(), line.trim());
        }
        let mb = self.binary.metadata()?.len() as f64 / 1e6;
        println!("dist: {} is static, {mb:.1} MB", self.binary.display());
        Ok(())
    }

    /// The value of an instruction in the Dockerfile.
    fn dockerfile_value(&self, instruction: &str) -> Result<String> {
        let text = std::fs::read_to_string(&self.dockerfile)?;
        let line = text.lines().find_map(|line| line.strip_prefix(instruction));
        Ok(line
            .with_context(|| format!("the Dockerfile has no line {instruction}"))?
            .trim()
            .to_owned())
    }

    /// Checks that the static binary needs no other files. Starts a broker in an empty chroot as
    /// the image's user, and produces and consumes a record through a host name.
    #[expect(clippy::disallowed_methods, reason = "automation, not the broker")]
    fn check_in_chroot(&self) -> Result<()> {
        let user = self.dockerfile_value("USER")?;
        let data_dir = self.dockerfile_value("VOLUME")?;
        let root = self.directory.join("root");
        std::fs::create_dir_all(root.join(data_dir.trim_start_matches('/')))?;
        std::fs::create_dir_all(root.join("etc"))?;
        std::fs::copy(&self.binary, root.join("walser"))?;
        std::fs::write(root.join("etc/hosts"), format!("127.0.0.1 {HOST}\n"))?;

        let directory = root.join(data_dir.trim_start_matches('/'));
        run_checked(as_root("chown").arg(&user).arg(&directory))?;
        let port = TcpListener::bind("127.0.0.1:0")?.local_addr()?.port();
        let address = format!("{HOST}:{port}");
        let walser = |arguments: &[&str]| {
            let mut command = as_root("env");
            command
                .args(["-i", "PATH=/usr/sbin:/usr/bin:/sbin:/bin"])
                .arg(format!("WALSER_LOG_DIRS={data_dir}"))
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

        let mut broker = BrokerProcess(walser(&["start"]).stdout(Stdio::null()).spawn()?);
        let start = Instant::now();
        while TcpStream::connect(("127.0.0.1", port)).is_err() {
            if let Some(status) = broker.0.try_wait()? {
                bail!("the static binary does not start in an empty root directory: {status}");
            }
            if start.elapsed() > Duration::from_secs(START_SECONDS_MAX) {
                bail!("the static binary does not listen after {START_SECONDS_MAX} s");
            }
            std::thread::sleep(Duration::from_millis(20));
        }

        capture_stdout(&mut walser(&["topic", "create", "alone"]))?;
        // The broker advertises the name too, so the client resolves it twice.
        let description = capture_stdout(&mut walser(&["topic", "describe", "alone"]))?;
        if !description.contains("durability") {
            bail!("`topic describe` printed: {description}");
        }

        let mut produce = walser(&["topic", "produce", "alone"]);
        let mut produce = produce.stdin(Stdio::piped()).spawn()?;
        produce
            .stdin
            .take()
            .context("a pipe")?
            .write_all(b"one\n")?;
        if !produce.wait()?.success() {
            bail!("`topic produce` failed in an empty root directory");
        }

        let consume = ["topic", "consume", "alone", "--from", "start", "--max", "1"];
        let consumed = capture_stdout(&mut walser(&consume))?;
        if consumed != "one\n" {
            bail!("`topic consume` printed: {consumed:?}");
        }

        broker.stop()?;
        println!("dist: serves as user {user} under a host name in an empty root directory");
        Ok(())
    }

    fn buildah(&self, arguments: &[&str]) -> Command {
        let mut command = as_root("buildah");
        let storage = self.directory.join("buildah");
        command
            .args(["--storage-driver", "vfs", "--root"])
            .arg(storage.join("root"));
        command
            .arg("--runroot")
            .arg(storage.join("run"))
            .args(arguments)
            .stdin(Stdio::null());
        command
    }

    /// Builds the container image `walser` with buildah, runs `work`, and deletes the image even if
    /// that fails.
    fn with_image(&self, work: impl FnOnce() -> Result<()>) -> Result<()> {
        let ignore = self.directory.join("ignore");
        write_file(&ignore, "*\n!rootfs\n")?;
        let mut build = self.buildah(&["bud", "--isolation=chroot", "-q", "-t", "walser"]);
        build
            .args(["--arch", self.architecture.debian_name, "--ignorefile"])
            .arg(ignore);
        let outcome = capture_stdout(build.arg("-f").arg(&self.dockerfile).arg(&self.directory))
            .and_then(|_| work());
        capture_stdout(&mut self.buildah(&["rm", "-a"]))?;
        run_checked(as_root("rm").arg("-r").arg(self.directory.join("buildah")))?;
        outcome
    }

    /// Writes the image as a file for `docker load`.
    pub(crate) fn save_image(&self, path: &Path, tag: &str) -> Result<()> {
        let destination = format!("docker-archive:{}:walser:{tag}", path.display());
        self.with_image(|| {
            capture_stdout(&mut self.buildah(&["push", "-q", "walser", &destination])).map(drop)
        })
    }

    /// Checks that the built container image has the Dockerfile's user and volume, that this user
    /// owns the volume, and that the binary runs.
    fn check_image(&self) -> Result<()> {
        let buildah = |arguments: &[&str]| self.buildah(arguments);
        let inspection = capture_stdout(&mut buildah(&["inspect", "--type", "image", "walser"]))?;
        let inspection: serde_json::Value = serde_json::from_str(&inspection)?;
        let config = &inspection["OCIv1"]["config"];
        let user = self.dockerfile_value("USER")?;
        if config["User"].as_str() != Some(&user) {
            bail!("the image runs as {}", config["User"]);
        }
        if config["Volumes"]
            .get(self.dockerfile_value("VOLUME")?)
            .is_none()
        {
            bail!("the image has the volumes {}", config["Volumes"]);
        }

        let container = capture_stdout(&mut buildah(&["from", "--pull-never", "walser"]))?;
        let version = [
            "run",
            "--isolation=chroot",
            container.trim(),
            "--",
            "/walser",
            "--version",
        ];
        let version = capture_stdout(&mut buildah(&version))?;
        let mount_point = capture_stdout(&mut buildah(&["mount", container.trim()]))?;
        let data_dir = format!("{}{}", mount_point.trim(), self.dockerfile_value("VOLUME")?);
        let owner = capture_stdout(as_root("stat").args(["-c", "%u:%g", &data_dir]))?;
        if owner.trim() != user {
            bail!(
                "the volume belongs to {}, the broker runs as {user}",
                owner.trim()
            );
        }

        println!("dist: the image runs {} as user {user}", version.trim());
        Ok(())
    }
}

/// Verifies the systemd unit. systemd checks that the program exists, so a copy of the unit names
/// another one.
#[expect(clippy::disallowed_methods, reason = "automation, not the broker")]
fn verify_systemd_unit(root: &Path) -> Result<()> {
    let unit = std::fs::read_to_string(root.join("packaging/walser.service"))?;
    let directory = root.join("target/dist-static/unit");
    std::fs::create_dir_all(&directory)?;
    let copy = directory.join("walser.service");
    write_file(&copy, &unit.replace("/usr/local/bin/walser ", "/bin/true "))?;

    let mut verify = Command::new("systemd-analyze");
    let result = verify.args(["verify", "--man=no"]).arg(&copy).output();
    let result = result.context("systemd-analyze is missing (package systemd)")?;
    let stderr = String::from_utf8_lossy(&result.stderr);
    if !result.status.success() || stderr.contains("walser.service") {
        bail!("systemd-analyze verify: {stderr}");
    }

    println!("dist: the systemd unit is valid");
    Ok(())
}

/// A broker that is stopped when this is dropped.
struct BrokerProcess(Child);

impl BrokerProcess {
    fn stop(&mut self) -> Result<()> {
        run_checked(as_root("kill").arg("-TERM").arg(self.0.id().to_string()))?;
        let status = self.0.wait()?;
        if !status.success() {
            bail!("the broker ended with {status} after SIGTERM");
        }
        Ok(())
    }
}

impl Drop for BrokerProcess {
    fn drop(&mut self) {
        if let Ok(None) = self.0.try_wait() {
            let _ = self.stop();
        }
    }
}

#[expect(clippy::disallowed_methods, reason = "automation, not the broker")]
fn write_file(path: &Path, text: &str) -> Result<()> {
    std::fs::write(path, text).with_context(|| path.display().to_string())
}
