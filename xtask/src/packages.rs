//! Programs that a check starts, and the Debian packages they come from.
//!
//! Owns the list. Does not install clients or Kafka: `compat/harness/install.py` does that itself.

use std::process::Command;

use anyhow::{Context, Result, bail};

/// A program that has to be on the PATH, or a file with an absolute path.
#[derive(Clone, Copy)]
pub(crate) struct Program {
    pub name: &'static str,
    pub package: &'static str,
}

pub(crate) const BUILDAH: Program = Program {
    name: "buildah",
    package: "buildah",
};
/// libFuzzer is compiled from its source.
pub(crate) const CXX: Program = Program {
    name: "c++",
    package: "g++",
};
pub(crate) const DEBOOTSTRAP: Program = Program {
    name: "/usr/sbin/debootstrap",
    package: "debootstrap",
};
pub(crate) const DPKG: Program = Program {
    name: "dpkg-deb",
    package: "dpkg",
};
/// It makes the network of a cluster.
pub(crate) const IP: Program = Program {
    name: "ip",
    package: "iproute2",
};
pub(crate) const CHROMIUM: Program = Program {
    name: "chromium-headless-shell",
    package: "chromium-headless-shell",
};
pub(crate) const NPM: Program = Program {
    name: "npm",
    package: "npm",
};
pub(crate) const NSPAWN: Program = Program {
    name: "systemd-nspawn",
    package: "systemd-container",
};
pub(crate) const PGREP: Program = Program {
    name: "pgrep",
    package: "procps",
};
pub(crate) const PYTHON: Program = Program {
    name: "python3",
    package: "python3",
};
pub(crate) const SYSTEMD: Program = Program {
    name: "systemd-analyze",
    package: "systemd",
};
pub(crate) const VALGRIND: Program = Program {
    name: "valgrind",
    package: "valgrind",
};

/// Installs what is missing with apt-get, as root or with a sudo that asks for no password.
pub(crate) fn install(programs: &[&Program]) -> Result<()> {
    let missing: Vec<&str> = programs
        .iter()
        .filter(|program| !is_installed(program.name))
        .map(|program| program.package)
        .collect();
    if missing.is_empty() {
        return Ok(());
    }

    println!("    installing the Debian packages {}", missing.join(", "));
    let advice = || {
        format!(
            "install by hand what the packages {} have",
            missing.join(", ")
        )
    };
    for arguments in [
        &["update", "-qq"][..],
        &["install", "-y", "-qq", "--no-install-recommends"],
    ] {
        let packages = if arguments.contains(&"install") {
            missing.as_slice()
        } else {
            &[]
        };
        let output = as_root("apt-get")
            .args(["-o", "DPkg::Lock::Timeout=300"])
            .args(arguments)
            .args(packages)
            .env("DEBIAN_FRONTEND", "noninteractive")
            .output()
            .with_context(advice)?;
        if !output.status.success() {
            let stderr = String::from_utf8_lossy(&output.stderr);
            return Err(anyhow::anyhow!(
                "apt-get {} failed: {stderr}",
                arguments.join(" ")
            ))
            .with_context(advice);
        }
    }

    match programs.iter().find(|program| !is_installed(program.name)) {
        Some(program) => bail!("{} is still missing", program.name),
        None => Ok(()),
    }
}

fn is_installed(program: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).any(|directory| directory.join(program).is_file())
}

/// A command with the rights of root, by way of sudo for any other user.
pub(crate) fn as_root(program: &str) -> Command {
    let id = Command::new("id").arg("-u").output();
    if id.is_ok_and(|id| id.stdout == b"0\n") {
        return Command::new(program);
    }
    let mut command = Command::new("sudo");
    command.args(["-n", program]);
    command
}
