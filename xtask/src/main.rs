//! Automation behind `cargo xtask`: finds the subcommand and hands it its arguments.
//!
//! Each subcommand has a module and an entry in [`SUBCOMMANDS`]. Does not parse the arguments of a
//! subcommand.

mod bench;
mod cache;
mod chaos;
mod ci;
mod ci_jobs;
mod commands;
mod compat;
mod console;
mod contract;
mod crash;
mod differential;
mod dist;
mod full;
mod fuzz;
mod guide;
mod import;
mod limits;
mod packages;
mod paths;
mod programs;
mod pytest;
mod python;
mod release;
mod reliability;
mod sim;
mod site;
mod steps;
mod tidy;

use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};

/// A subcommand: its name, a line for the list, and its function.
struct Subcommand {
    name: &'static str,
    about: &'static str,
    run: fn(&[String]) -> anyhow::Result<ExitCode>,
}

const SUBCOMMANDS: &[Subcommand] = &[
    Subcommand {
        name: "ci",
        about: "what every change must pass",
        run: ci::run,
    },
    Subcommand {
        name: "full",
        about: "all checks in full size, or some of them; takes hours",
        run: full::run,
    },
    Subcommand {
        name: "tidy",
        about: "layers, file headers, and the documents against the code",
        run: tidy::run,
    },
    Subcommand {
        name: "limits",
        about: "writes docs/guide/limits.md from the constants",
        run: limits::run,
    },
    Subcommand {
        name: "pytest",
        about: "the checks under compat/, such as `cargo xtask pytest -k mqtt`",
        run: pytest::run,
    },
    Subcommand {
        name: "compat",
        about: "real clients against the release binary; writes docs/compatibility.md",
        run: compat::run,
    },
    Subcommand {
        name: "sim",
        about: "a whole cluster with faults under virtual time, from a seed",
        run: sim::run,
    },
    Subcommand {
        name: "bench",
        about: "CPU time, latency and memory beside Apache Kafka; writes docs/benchmarks",
        run: bench::run,
    },
    Subcommand {
        name: "contract",
        about: "every rule, for every way in, under every event; writes docs/contract.md",
        run: contract::run,
    },
    Subcommand {
        name: "chaos",
        about: "a cluster under faults: kills, freezes, cut networks, full disks",
        run: chaos::run,
    },
    Subcommand {
        name: "crash",
        about: "crashes, faults and damage: no acknowledged record is lost",
        run: crash::run,
    },
    Subcommand {
        name: "differential",
        about: "our codec against the kafka-protocol crate and Kafka's own classes",
        run: differential::run,
    },
    Subcommand {
        name: "dist",
        about: "builds the static binary; checks it, its image and the systemd unit",
        run: dist::run,
    },
    Subcommand {
        name: "release",
        about: "makes the archives, Debian packages, images and wheels of a release",
        run: release::run,
    },
    Subcommand {
        name: "site",
        about: "builds the manual as a site with a search, and checks its links",
        run: site::run,
    },
    Subcommand {
        name: "fuzz",
        about: "hostile bytes for every decoder, with libFuzzer",
        run: fuzz::run,
    },
    Subcommand {
        name: "console",
        about: "the console: types, lints, embedded files, and tests in Chromium",
        run: console::run,
    },
    Subcommand {
        name: "guide",
        about: "the commands of docs/guide, run as a reader would",
        run: guide::run,
    },
    Subcommand {
        name: "import",
        about: "imports a real Kafka's log directory; Kafka's dump tool reads ours",
        run: import::run,
    },
    Subcommand {
        name: "programs",
        about: "Kafka Streams, Connect, MirrorMaker 2 and others, while processes are killed",
        run: programs::run,
    },
    Subcommand {
        name: "reliability",
        about: "writes docs/reliability.md from the last checks with crashes and faults",
        run: reliability::run,
    },
];

fn usage() -> String {
    let mut text = String::from("cargo xtask VERB [ARGUMENTS]; VERB --help tells more\n\n");
    for verb in SUBCOMMANDS {
        text.push_str(&format!("  {:<13} {}\n", verb.name, verb.about));
    }
    text
}

/// Executes this program again without the `CARGO_PKG_` and `CARGO_MANIFEST_` variables that
/// `cargo run` sets. Returns `Ok` if there are none. The `ring` crate's build script watches them,
/// so each switch between `cargo build` and `cargo xtask` would rebuild most of the broker.
fn reexec_without_cargo_env() -> std::io::Result<()> {
    let mut command = Command::new(std::env::current_exe()?);
    for (name, _) in std::env::vars_os() {
        if ["CARGO_PKG_", "CARGO_MANIFEST_"]
            .iter()
            .any(|prefix| name.to_string_lossy().starts_with(prefix))
        {
            command.env_remove(name);
        }
    }

    if command.get_envs().len() == 0 {
        return Ok(());
    }
    Err(command.args(std::env::args_os().skip(1)).exec())
}

fn main() -> ExitCode {
    if let Err(error) = reexec_without_cargo_env() {
        eprintln!("cargo xtask cannot start itself again: {error}");
        return ExitCode::FAILURE;
    }

    let mut arguments = std::env::args().skip(1);
    let Some(name) = arguments.next() else {
        eprint!("{}", usage());
        return ExitCode::from(2);
    };
    if matches!(name.as_str(), "--help" | "-h" | "help") {
        print!("{}", usage());
        return ExitCode::SUCCESS;
    }

    let Some(subcommand) = SUBCOMMANDS
        .iter()
        .find(|subcommand| subcommand.name == name)
    else {
        eprint!("no verb {name}\n\n{}", usage());
        return ExitCode::from(2);
    };

    let rest: Vec<String> = arguments.collect();
    match (subcommand.run)(&rest) {
        Ok(code) => code,
        Err(error) => {
            eprintln!("cargo xtask {name}: {error:#}");
            ExitCode::FAILURE
        }
    }
}
