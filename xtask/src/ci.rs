//! `cargo xtask ci`: what every change must pass.
//!
//! It has the lints, the tests, a real client for each protocol, and kills. `cargo xtask full` has
//! everything else. A step with real clients names files below `compat`, and runs their tests that
//! have the marker `ci`. `.ci/run` has run README's test command before, so it passes
//! `--after-tests`.
//!
//! The checks start the unoptimized broker that the tests have built. Checks with real clients
//! mostly wait, and others only compute. So three processes run side by side: two that wait, and
//! one that computes with the lowest priority. Only the first may use fixed ports; the others take
//! those of `compat/harness/ports.py`, or a network of their own.

use std::process::{Command, ExitCode};

use anyhow::{Context, Result, bail, ensure};

use crate::ci_jobs::CiJob;
use crate::commands::cargo;
use crate::packages::{self, IP, NPM, PYTHON};
use crate::steps::{self, Step};
use crate::{paths, pytest, tidy};

pub(crate) const FMT: Step = Step {
    name: "fmt",
    description: "formatting",
    required_programs: &[],
    run: || cargo(&["fmt", "--all", "--check"]),
};
pub(crate) const TIDY: Step = Step {
    name: "tidy",
    description: "layers, file headers, and the documents against the code",
    required_programs: &[],
    run: || tidy::run(&[]),
};
pub(crate) const HARNESS: Step = Step {
    name: "harness",
    description: "the tests of the harness, and the pages against docs/results",
    required_programs: &[&PYTHON],
    run: || pytest::without_broker("harness"),
};
pub(crate) const CLIPPY: Step = Step {
    name: "clippy",
    description: "lints of all crates and tests",
    required_programs: &[],
    run: || {
        cargo(&[
            "clippy",
            "--workspace",
            "--all-targets",
            "--quiet",
            "--",
            "-D",
            "warnings",
        ])
    },
};
pub(crate) const PYTHON_LINTS: Step = Step {
    name: "python",
    description: "ruff and mypy on the typed Python code",
    required_programs: &[&PYTHON],
    run: || pytest::without_broker("test_lints.py"),
};
pub(crate) const TESTS: Step = Step {
    name: "tests",
    description: "cargo test --workspace",
    required_programs: &[],
    run: || cargo(&["test", "--workspace"]),
};

const CLIENTS: Step = Step {
    name: "clients",
    description: "librdkafka and Kafka's Java client, all flows",
    required_programs: &[&PYTHON],
    run: || pytest::ci("clients/test_kafka.py"),
};
const CONSOLE: Step = Step {
    name: "console",
    description: "the console's types and lints, and its embedded files against its sources",
    required_programs: &[&NPM],
    run: crate::console::check,
};
const HTTP: Step = Step {
    name: "http",
    description: "the HTTP API and the metrics, on one node and on three",
    required_programs: &[&PYTHON],
    run: || pytest::ci("clients/http_api"),
};
const ROCKETMQ: Step = Step {
    name: "rocketmq",
    description: "RocketMQ's Python client on three nodes",
    required_programs: &[&PYTHON],
    run: || pytest::ci("clients/test_rocketmq.py"),
};
const REMOTING: Step = Step {
    name: "remoting",
    description: "RocketMQ's classic Java client on three nodes",
    required_programs: &[&PYTHON],
    run: || pytest::ci("clients/test_remoting.py"),
};
const SCHEMAS: Step = Step {
    name: "schemas",
    description: "the registry with confluent-kafka's serializers, and DuckDB on an export",
    required_programs: &[&PYTHON],
    run: || pytest::ci("clients/test_schemas.py tools/test_export.py"),
};
const MQTT: Step = Step {
    name: "mqtt",
    description: "the statements of MQTT and Paho for Python on three nodes; rights and crashes",
    required_programs: &[&PYTHON],
    run: || pytest::ci("clients/test_mqtt.py"),
};
const QUEUES: Step = Step {
    name: "amqp",
    description: "pika, stomp.py and Proton on three nodes, and a message through every pair of protocols",
    required_programs: &[&PYTHON],
    run: || {
        pytest::ci(
            "clients/test_amqp.py clients/test_stomp.py clients/test_amqp10.py clients/test_pairs.py clients/test_faithful.py",
        )
    },
};
const NATS: Step = Step {
    name: "nats",
    description: "nats-py on three nodes: the protocol, actors, pushes, rights, JetStream, and the examples",
    required_programs: &[&PYTHON],
    run: || {
        pytest::ci("clients/test_nats.py clients/test_nats_examples.py clients/test_jetstream.py")
    },
};
const NOTIFY: Step = Step {
    name: "notify",
    description: "notices on three nodes: consents, the inbox, a webhook, mail and a kill",
    required_programs: &[&PYTHON],
    run: || pytest::ci("clients/test_notify.py"),
};
const KILLS: Step = Step {
    name: "kills",
    description: "kill -9 under load, 30 times",
    required_programs: &[&PYTHON],
    run: || pytest::ci("faults/test_crash.py"),
};
const CONTRACT: Step = Step {
    name: "contract",
    description: "every way in under a kill and a slow clock, and its backlog (root, Linux)",
    required_programs: &[&PYTHON, &IP],
    run: || pytest::ci("faults/test_contract.py"),
};
pub(crate) const QUICKSTART: Step = Step {
    name: "quickstart",
    description: "the command that the quickstart prints for each protocol, on one node and on three",
    required_programs: &[&PYTHON, &IP],
    run: || pytest::ci("packages/test_quickstart.py"),
};
const SLIPS: Step = Step {
    name: "slips",
    description: "forgotten options, denials on the broker's own writes, and printed advice, on one node",
    required_programs: &[&PYTHON, &IP],
    run: || pytest::ci("faults/test_slips.py"),
};
const INBOX: Step = Step {
    name: "inbox",
    description: "Python's inbox, without the binary and without Rust",
    required_programs: &[&PYTHON],
    run: || pytest::ci("packages/test_python.py"),
};
pub(crate) const HELM: Step = Step {
    name: "helm",
    description: "the chart's lints and refusals, and a broker with the settings that it renders",
    required_programs: &[&PYTHON, &IP],
    run: || pytest::ci("packages/test_helm.py"),
};
const SIMULATION: Step = Step {
    name: "sim",
    description: "a whole cluster under simulated faults: the first seeds of sim/seeds.txt",
    required_programs: &[],
    run: || crate::sim::run(&["--quick".to_owned(), "--debug".to_owned()]),
};
pub(crate) const GUIDE: Step = Step {
    name: "guide",
    description: "the commands of docs/guide",
    required_programs: &[&PYTHON],
    run: || pytest::ci("packages/test_guide.py"),
};

/// A broker keeps up to 5 GiB free, and the checks write some more.
const FREE_GIB_MIN: u64 = 7;

/// These run first, because they fail soonest.
const FIRST_STEPS: [&Step; 4] = [&FMT, &TIDY, &HARNESS, &TESTS];
const FIXED_PORT_STEPS: [&Step; 8] = [
    &CLIENTS,
    &KILLS,
    &QUICKSTART,
    &GUIDE,
    &HTTP,
    &MQTT,
    &SCHEMAS,
    &CONTRACT,
];
const ISOLATED_STEPS: [&Step; 8] = [
    &ROCKETMQ, &QUEUES, &NATS, &NOTIFY, &REMOTING, &SLIPS, &INBOX, &HELM,
];
const CPU_BOUND_STEPS: [&Step; 4] = [&CLIPPY, &PYTHON_LINTS, &CONSOLE, &SIMULATION];

/// Runs `cargo xtask ci`: first the checks that fail soonest, and then three groups of checks in
/// parallel. Each group is a child process that runs this command again with the group's flag.
pub(crate) fn run(arguments: &[String]) -> Result<ExitCode> {
    let mut first_steps = FIRST_STEPS.to_vec();
    for argument in arguments {
        match argument.as_str() {
            "--after-tests" => first_steps.retain(|step| step.name != TESTS.name),
            "--waiting" => {
                return steps::run(&FIXED_PORT_STEPS).map(|()| ExitCode::SUCCESS);
            }
            "--isolated" => {
                return steps::run(&ISOLATED_STEPS).map(|()| ExitCode::SUCCESS);
            }
            "--computing" => {
                return steps::run(&CPU_BOUND_STEPS).map(|()| ExitCode::SUCCESS);
            }
            "--help" | "-h" => {
                println!(
                    "cargo xtask ci [--after-tests | --waiting | --isolated | --computing]\n\nWhat every change must pass:"
                );
                for step in [
                    &FIRST_STEPS[..],
                    &FIXED_PORT_STEPS,
                    &ISOLATED_STEPS,
                    &CPU_BOUND_STEPS,
                ]
                .concat()
                {
                    println!("  {:<13} {}", step.name, step.description);
                }

                println!("\n  --after-tests  leaves out the tests, which were run already");
                println!("  --waiting      runs only the checks that may use fixed ports");
                println!("  --isolated     runs only the checks that need no fixed port");
                println!(
                    "  --computing    runs only the last {} checks",
                    CPU_BOUND_STEPS.len()
                );
                return Ok(ExitCode::SUCCESS);
            }
            other => bail!("unknown argument {other}; --help lists what there is"),
        }
    }

    steps::run(&first_steps)?;
    ensure_free_space()?;
    // Two processes cannot install packages at once.
    let parallel_steps = [&FIXED_PORT_STEPS[..], &ISOLATED_STEPS, &CPU_BOUND_STEPS].concat();
    packages::install(
        &parallel_steps
            .iter()
            .flat_map(|step| step.required_programs)
            .copied()
            .collect::<Vec<_>>(),
    )?;

    let jobs = [
        ("--waiting", "0"),
        ("--isolated", "0"),
        ("--computing", "19"),
    ];
    let broker = paths::repo_root()?.join("target/debug/walser");
    let jobs = jobs
        .into_iter()
        .map(|(flag, niceness)| CiJob::start(flag, niceness, &broker));
    CiJob::wait_for_all(jobs.collect::<Result<_>>()?)?;
    Ok(ExitCode::SUCCESS)
}

/// Fails if the disk is nearly full. Brokers would then reject records, and every client of a check
/// would wait for its timeout.
fn ensure_free_space() -> Result<()> {
    let output = Command::new("df")
        .arg("-Pk")
        .arg(paths::repo_root()?)
        .output()?;
    let text = String::from_utf8_lossy(&output.stdout);
    let free_kib = text
        .lines()
        .nth(1)
        .and_then(|row| row.split_whitespace().nth(3)?.parse::<u64>().ok());
    let free_gib = free_kib.context("df does not tell the free space")? >> 20;
    ensure!(
        free_gib >= FREE_GIB_MIN,
        "the checks need {FREE_GIB_MIN} GiB on the disk, but {free_gib} are free"
    );
    Ok(())
}
