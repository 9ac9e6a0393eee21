//! The processors that Walser is built for, and the tools for the one that this machine lacks.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::commands::capture_stdout;
use crate::packages::{self, Program};

#[derive(Clone, Copy)]
pub(crate) struct Architecture {
    /// As Rust, Python and `uname` call it.
    pub name: &'static str,
    /// As Debian and container images call it.
    pub debian_name: &'static str,
    compiler: Program,
    /// The static C library, by its path.
    library: Program,
    emulator: Program,
}

impl Architecture {
    pub(crate) const ALL: [Architecture; 2] = [
        Architecture {
            name: "x86_64",
            debian_name: "amd64",
            compiler: Program {
                name: "x86_64-linux-gnu-gcc",
                package: "gcc-x86-64-linux-gnu",
            },
            library: Program {
                name: "/usr/x86_64-linux-gnu/lib/libc.a",
                package: "libc6-dev-amd64-cross",
            },
            emulator: Program {
                name: "qemu-x86_64",
                package: "qemu-user",
            },
        },
        Architecture {
            name: "aarch64",
            debian_name: "arm64",
            compiler: Program {
                name: "aarch64-linux-gnu-gcc",
                package: "gcc-aarch64-linux-gnu",
            },
            library: Program {
                name: "/usr/aarch64-linux-gnu/lib/libc.a",
                package: "libc6-dev-arm64-cross",
            },
            emulator: Program {
                name: "qemu-aarch64",
                package: "qemu-user",
            },
        },
    ];

    pub(crate) fn from_name(name: &str) -> Result<Architecture> {
        let architecture = Architecture::ALL
            .into_iter()
            .find(|architecture| architecture.name == name);
        architecture
            .with_context(|| format!("there is no build for {name}, only for x86_64 and aarch64"))
    }

    pub(crate) fn host() -> Result<Architecture> {
        Architecture::from_name(std::env::consts::ARCH)
    }

    /// Cargo's `--target`. `None` for this machine, whose builds need none.
    pub(super) fn cross_target(self) -> Option<String> {
        (self.name != std::env::consts::ARCH).then(|| format!("{}-unknown-linux-gnu", self.name))
    }

    /// Installs the compiler, C library and emulator for a cross build. Does nothing for this
    /// machine's architecture.
    pub(crate) fn install_cross_tools(self) -> Result<()> {
        let Some(target) = self.cross_target() else {
            return Ok(());
        };
        let library = capture_stdout(Command::new("rustc").args([
            "--print",
            "target-libdir",
            "--target",
            &target,
        ]))?;
        ensure!(
            Path::new(library.trim()).exists(),
            "Rust's standard library for {target} is missing; run `rustup target add {target}`, or choose with --arch"
        );
        packages::install(&[&self.compiler, &self.library, &self.emulator])
    }

    /// Adds the target and linker of a cross build to a `cargo` command. Does nothing for this
    /// machine's architecture.
    pub(super) fn configure_cargo(self, cargo: &mut Command) {
        if let Some(target) = self.cross_target() {
            let linker = format!("target.{target}.linker='{}'", self.compiler.name);
            cargo.args(["--target", &target, "--config", &linker]);
            if self.name == "aarch64" {
                // Position-independent code fills the offset table beyond the 32 KiB that glibc
                // reaches. GNU's linker then fails, and lld makes a binary that crashes. A static
                // binary for ARM64 has a fixed address anyway.
                let flags = format!("target.{target}.rustflags=['-Crelocation-model=static']");
                cargo.args(["--config", &flags]);
            }
        }
    }

    /// A command for one of GNU's binutils for this architecture, such as `strip`.
    pub(super) fn binutils_command(self, name: &str) -> Command {
        Command::new(self.cross_target().map_or(name.to_owned(), |_| {
            format!("{}-linux-gnu-{name}", self.name)
        }))
    }

    /// A command that runs a binary of this architecture, under QEMU if it is not this machine's.
    pub(crate) fn command(self, binary: &Path) -> Command {
        if self.cross_target().is_none() {
            return Command::new(binary);
        }
        let mut command = Command::new(self.emulator.name);
        command.arg(binary);
        command
    }
}
