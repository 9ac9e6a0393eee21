//! Automation behind `cargo xtask`: finds the verb and hands it its arguments.
//!
//! Each verb has a module and an entry in [`VERBS`]. Does not parse the arguments of a verb.

mod bench;
mod cache;
mod chaos;
mod ci;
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
mod parts;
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

/// A verb: its name, a line for the list, and its function.
struct Verb {
    name: &'static str,
    about: &'static str,
    run: fn(&[String]) -> anyhow::Result<ExitCode>,
}

const VERBS: &[Verb] = &[
    Verb { name: "ci", about: "what every change must pass", run: ci::run },
    Verb {
        name: "full",
        about: "all checks in full size, or some of them; takes hours",
        run: full::run,
    },
    Verb {
        name: "tidy",
        about: "layers, file headers, and the documents against the code",
        run: tidy::run,
    },
    Verb {
        name: "limits",
        about: "writes docs/guide/limits.md from the constants",
        run: limits::run,
    },
    Verb {
        name: "pytest",
        about: "the checks under compat/, such as `cargo xtask pytest -k mqtt`",
        run: pytest::run,
    },
    Verb {
        name: "compat",
        about: "real clients against the release binary; writes docs/compatibility.md",
        run: compat::run,
    },
    Verb {
        name: "sim",
        about: "a whole cluster with faults under virtual time, from a seed",
        run: sim::run,
    },
    Verb {
        name: "bench",
        about: "CPU time, latency and memory beside Apache Kafka; writes docs/benchmarks",
        run: bench::run,
    },
    Verb {
        name: "contract",
        about: "every rule, for every way in, under every event; writes docs/contract.md",
        run: contract::run,
    },
    Verb {
        name: "chaos",
        about: "a cluster under faults: kills, freezes, cut networks, full disks",
        run: chaos::run,
    },
    Verb {
        name: "crash",
        about: "crashes, faults and damage: no acknowledged record is lost",
        run: crash::run,
    },
    Verb {
        name: "differential",
        about: "our codec against the kafka-protocol crate and Kafka's own classes",
        run: differential::run,
    },
    Verb {
        name: "dist",
        about: "builds the static binary; checks it, its image and the systemd unit",
        run: dist::run,
    },
    Verb {
        name: "release",
        about: "makes the archives, Debian packages, images and wheels of a release",
        run: release::run,
    },
    Verb {
        name: "site",
        about: "builds the manual as a site with a search, and checks its links",
        run: site::run,
    },
    Verb { name: "fuzz", about: "hostile bytes for every decoder, with libFuzzer", run: fuzz::run },
    Verb {
        name: "console",
        about: "the console: types, lints, embedded files, and tests in Chromium",
        run: console::run,
    },
    Verb {
        name: "guide",
        about: "the commands of docs/guide, run as a reader would",
        run: guide::run,
    },
    Verb {
        name: "import",
        about: "imports a real Kafka's log directory; Kafka's dump tool reads ours",
        run: import::run,
    },
    Verb {
        name: "programs",
        about: "Kafka Streams, Connect, MirrorMaker 2 and others, while processes are killed",
        run: programs::run,
    },
    Verb {
        name: "reliability",
        about: "writes docs/reliability.md from the last checks with crashes and faults",
        run: reliability::run,
    },
];

fn list() -> String {
    let mut text = String::from("cargo xtask VERB [ARGUMENTS]; VERB --help tells more\n\n");
    for verb in VERBS {
        text.push_str(&format!("  {:<13} {}\n", verb.name, verb.about));
    }
    text
}

/// Starts this program again without the variables in which `cargo run` describes its package. ring's build script
/// watches them, so each change between `cargo build` and a verb would build most of the broker again.
fn forget_package() -> std::io::Result<()> {
    let mut again = Command::new(std::env::current_exe()?);
    for (name, _) in std::env::vars_os() {
        if ["CARGO_PKG_", "CARGO_MANIFEST_"].iter().any(|it| name.to_string_lossy().starts_with(it))
        {
            again.env_remove(name);
        }
    }

    if again.get_envs().len() == 0 {
        return Ok(());
    }
    Err(again.args(std::env::args_os().skip(1)).exec())
}

fn main() -> ExitCode {
    if let Err(error) = forget_package() {
        eprintln!("cargo xtask cannot start itself again: {error}");
        return ExitCode::FAILURE;
    }

    let mut arguments = std::env::args().skip(1);
    let Some(name) = arguments.next() else {
        eprint!("{}", list());
        return ExitCode::from(2);
    };
    if matches!(name.as_str(), "--help" | "-h" | "help") {
        print!("{}", list());
        return ExitCode::SUCCESS;
    }

    let Some(verb) = VERBS.iter().find(|verb| verb.name == name) else {
        eprint!("no verb {name}\n\n{}", list());
        return ExitCode::from(2);
    };

    let rest: Vec<String> = arguments.collect();
    match (verb.run)(&rest) {
        Ok(code) => code,
        Err(error) => {
            eprintln!("cargo xtask {name}: {error:#}");
            ExitCode::FAILURE
        }
    }
}
