//! `cargo xtask bench`: builds the broker and the benchmark, and runs the benchmark
//! (`bench/src/report`).
//!
//! The report measures the binary that is shipped (`--profile dist`). The guard
//! `--counts` measures the release build, which the other checks use too.

use std::process::{Command, ExitCode};

use anyhow::{Context, Result, bail};

use crate::paths;

/// The benchmarks that need real clients.
const SCRIPTS: [(&str, &str); 7] = [
    ("--endurance", "bench/scripts/endurance/run.py"),
    ("--tls", "bench/scripts/tls_cost.py"),
    ("--rocketmq", "bench/scripts/rocketmq_speed.py"),
    ("--mqtt", "bench/scripts/mqtt_speed.py"),
    ("--amqp", "bench/scripts/amqp_speed.py"),
    ("--nats", "bench/scripts/nats_speed.py"),
    ("--jetstream", "bench/scripts/jetstream_speed.py"),
];

/// Runs `cargo xtask bench`: builds the benchmark and the broker that it measures, and passes
/// `arguments` to the report program. A first flag from `SCRIPTS` runs that script instead.
pub(crate) fn run(arguments: &[String]) -> Result<ExitCode> {
    if let [first, rest @ ..] = arguments
        && let Some((_, script)) = SCRIPTS.iter().find(|(flag, _)| flag == first)
    {
        return crate::python::build_and_run(script, rest, &["--binary"]);
    }

    let root = paths::repo_root()?;
    let has_flag = |name: &str| arguments.iter().any(|argument| argument == name);
    // `--counts` only compares instruction counts, and writes nothing for the report.
    let counts_instructions = has_flag("--counts");

    // These do not start a broker, and do not need the slower build.
    let starts_no_broker = ["--help", "-h", "--list", "--render", "--device", "--scale"]
        .iter()
        .any(|name| has_flag(name));
    let has_broker_binary = arguments
        .iter()
        .any(|argument| argument.split('=').next() == Some("--walser"));
    let profile = if counts_instructions || starts_no_broker {
        "release"
    } else {
        "dist"
    };
    let mut build = Command::new("cargo");
    build.args(["build", "--quiet", "--profile", profile]);
    // Cargo chooses the libraries' features from all named packages. With the broker among them, it
    // reuses the broker's build.
    build.args(["--package", "walser-bench", "--package", "walser"]);
    if starts_no_broker || has_broker_binary {
        build.args(["--bin", "walser-bench", "--bin", "walser-bench-report"]);
    }

    let build_status = build
        .current_dir(&root)
        .status()
        .context("cargo cannot be started")?;
    if !build_status.success() {
        bail!("the benchmark does not build");
    }

    let status = Command::new(
        root.join("target")
            .join(profile)
            .join("walser-bench-report"),
    )
    .args(arguments)
    .current_dir(&root)
    .status()
    .context("cannot start the benchmark that was just built")?;
    Ok(match status.code() {
        Some(code) => ExitCode::from(u8::try_from(code).unwrap_or(1)),
        None => ExitCode::FAILURE,
    })
}
