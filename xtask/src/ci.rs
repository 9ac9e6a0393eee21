//! `cargo xtask ci`: what every change must pass.
//!
//! It has the lints, the tests, a real client for each protocol, and kills. `cargo xtask full` has everything else.
//! A step with real clients names files below `compat`, and runs their tests that have the marker `ci`.
//! `.ci/run` has run README's test command before, so it passes `--after-tests`.
//!
//! The checks start the unoptimized broker that the tests have built. Checks with real clients mostly wait, and others
//! only compute. So three processes run side by side: two that wait, and one that computes with the lowest priority.
//! Only the first may use fixed ports; the others take those of `compat/harness/ports.py`, or a network of their own.

use std::process::{Command, ExitCode};

use anyhow::{Context, Result, bail, ensure};

use crate::packages::{self, IP, NPM, PYTHON};
use crate::parts::Part;
use crate::steps::{self, Step};
use crate::{pytest, tidy};

pub(crate) const FMT: Step = Step {
    name: "fmt",
    about: "formatting",
    needs: &[],
    run: || cargo(&["fmt", "--all", "--check"]),
};
pub(crate) const TIDY: Step = Step {
    name: "tidy",
    about: "layers, file headers, and the documents against the code",
    needs: &[],
    run: || tidy::run(&[]),
};
pub(crate) const HARNESS: Step = Step {
    name: "harness",
    about: "the tests of the harness, and the pages against docs/results",
    needs: &[&PYTHON],
    run: || pytest::without_broker("harness"),
};
pub(crate) const CLIPPY: Step = Step {
    name: "clippy",
    about: "lints of all crates and tests",
    needs: &[],
    run: || cargo(&["clippy", "--workspace", "--all-targets", "--quiet", "--", "-D", "warnings"]),
};
pub(crate) const PYTHON_LINTS: Step = Step {
    name: "python",
    about: "ruff and mypy on the typed Python code",
    needs: &[&PYTHON],
    run: || pytest::without_broker("test_lints.py"),
};
pub(crate) const TESTS: Step = Step {
    name: "tests",
    about: "cargo test --workspace",
    needs: &[],
    run: || cargo(&["test", "--workspace"]),
};

const CLIENTS: Step = Step {
    name: "clients",
    about: "librdkafka and Kafka's Java client, all flows",
    needs: &[&PYTHON],
    run: || pytest::ci("clients/test_kafka.py"),
};
const CONSOLE: Step = Step {
    name: "console",
    about: "the console's types and lints, and its embedded files against its sources",
    needs: &[&NPM],
    run: crate::console::check,
};
const HTTP: Step = Step {
    name: "http",
    about: "the HTTP API and the metrics, on one node and on three",
    needs: &[&PYTHON],
    run: || pytest::ci("clients/http_api"),
};
const ROCKETMQ: Step = Step {
    name: "rocketmq",
    about: "RocketMQ's Python client on three nodes",
    needs: &[&PYTHON],
    run: || pytest::ci("clients/test_rocketmq.py"),
};
const REMOTING: Step = Step {
    name: "remoting",
    about: "RocketMQ's classic Java client on three nodes",
    needs: &[&PYTHON],
    run: || pytest::ci("clients/test_remoting.py"),
};
const SCHEMAS: Step = Step {
    name: "schemas",
    about: "the registry with confluent-kafka's serializers, and DuckDB on an export",
    needs: &[&PYTHON],
    run: || pytest::ci("clients/test_schemas.py tools/test_export.py"),
};
const OUTBOX: Step = Step {
    name: "outbox",
    about: "the outbox and the inbox with PostgreSQL, under crashes",
    needs: &[&PYTHON],
    run: || pytest::ci("tools/test_outbox.py"),
};
const TIERS: Step = Step {
    name: "tiers",
    about: "tiered storage and backups with SeaweedFS",
    needs: &[&PYTHON],
    run: || pytest::ci("tools/test_tiers.py"),
};
const MIRROR: Step = Step {
    name: "mirror",
    about: "a mirror of Kafka and of Walser, its promotion and its reversal",
    needs: &[&PYTHON],
    run: || pytest::ci("tools/test_mirror.py"),
};
const MQTT: Step = Step {
    name: "mqtt",
    about: "the statements of MQTT and Paho for Python on three nodes; rights and crashes",
    needs: &[&PYTHON],
    run: || pytest::ci("clients/test_mqtt.py"),
};
const QUEUES: Step = Step {
    name: "amqp",
    about: "pika, stomp.py and Proton on three nodes, and a message through every pair of protocols",
    needs: &[&PYTHON],
    run: || {
        pytest::ci(
            "clients/test_amqp.py clients/test_stomp.py clients/test_amqp10.py clients/test_pairs.py clients/test_faithful.py",
        )
    },
};
const NATS: Step = Step {
    name: "nats",
    about: "nats-py on three nodes: the protocol, actors, pushes, rights, and the examples",
    needs: &[&PYTHON],
    run: || pytest::ci("clients/test_nats.py clients/test_nats_examples.py"),
};
const NOTIFY: Step = Step {
    name: "notify",
    about: "notices on three nodes: consents, the inbox, a webhook, mail and a kill",
    needs: &[&PYTHON],
    run: || pytest::ci("clients/test_notify.py"),
};
const KILLS: Step = Step {
    name: "kills",
    about: "kill -9 under load, 30 times",
    needs: &[&PYTHON],
    run: || pytest::ci("faults/test_crash.py"),
};
const CONTRACT: Step = Step {
    name: "contract",
    about: "every way in under a kill and a slow clock, and its backlog (root, Linux)",
    needs: &[&PYTHON, &IP],
    run: || pytest::ci("faults/test_contract.py"),
};
pub(crate) const QUICKSTART: Step = Step {
    name: "quickstart",
    about: "the command that the quickstart prints for each protocol, on one node and on three",
    needs: &[&PYTHON, &IP],
    run: || pytest::ci("packages/test_quickstart.py"),
};
const SLIPS: Step = Step {
    name: "slips",
    about: "forgotten options, denials on the broker's own writes, and printed advice, on one node",
    needs: &[&PYTHON, &IP],
    run: || pytest::ci("faults/test_slips.py"),
};
const INBOX: Step = Step {
    name: "inbox",
    about: "Python's inbox, without the binary and without Rust",
    needs: &[&PYTHON],
    run: || pytest::ci("packages/test_python.py"),
};
pub(crate) const HELM: Step = Step {
    name: "helm",
    about: "the chart's lints and refusals, and a broker with the settings that it renders",
    needs: &[&PYTHON, &IP],
    run: || pytest::ci("packages/test_helm.py"),
};
const SIMULATION: Step = Step {
    name: "sim",
    about: "a whole cluster under simulated faults: each seed of sim/seeds.txt, twice",
    needs: &[],
    run: || crate::sim::run(&[]),
};
pub(crate) const GUIDE: Step = Step {
    name: "guide",
    about: "the commands of docs/guide",
    needs: &[&PYTHON],
    run: || pytest::ci("packages/test_guide.py"),
};

/// A broker keeps up to 5 GiB free, and the checks write some more.
const FREE_GIB_MIN: u64 = 7;

/// These come first, because they fail soonest.
const FIRST: [&Step; 4] = [&FMT, &TIDY, &HARNESS, &TESTS];
const WAITING: [&Step; 8] =
    [&CLIENTS, &KILLS, &QUICKSTART, &GUIDE, &HTTP, &MQTT, &SCHEMAS, &CONTRACT];
const ISOLATED: [&Step; 11] = [
    &ROCKETMQ, &QUEUES, &NATS, &NOTIFY, &REMOTING, &OUTBOX, &TIERS, &MIRROR, &SLIPS, &INBOX, &HELM,
];
const COMPUTING: [&Step; 4] = [&CLIPPY, &PYTHON_LINTS, &CONSOLE, &SIMULATION];

pub(crate) fn run(arguments: &[String]) -> Result<ExitCode> {
    let mut first = FIRST.to_vec();
    for argument in arguments {
        match argument.as_str() {
            "--after-tests" => first.retain(|step| step.name != TESTS.name),
            "--waiting" => {
                return steps::run(&WAITING).map(|()| ExitCode::SUCCESS);
            }
            "--isolated" => {
                return steps::run(&ISOLATED).map(|()| ExitCode::SUCCESS);
            }
            "--computing" => {
                return steps::run(&COMPUTING).map(|()| ExitCode::SUCCESS);
            }
            "--help" | "-h" => {
                println!(
                    "cargo xtask ci [--after-tests | --waiting | --isolated | --computing]\n\nWhat every change must pass:"
                );
                for step in [&FIRST[..], &WAITING, &ISOLATED, &COMPUTING].concat() {
                    println!("  {:<13} {}", step.name, step.about);
                }

                println!("\n  --after-tests  leaves out the tests, which were run already");
                println!("  --waiting      runs only the checks that may use fixed ports");
                println!("  --isolated     runs only the checks that need no fixed port");
                println!("  --computing    runs only the last {} checks", COMPUTING.len());
                return Ok(ExitCode::SUCCESS);
            }
            other => bail!("unknown argument {other}; --help lists what there is"),
        }
    }

    steps::run(&first)?;
    ensure_room()?;
    // Two processes cannot install packages at once.
    let later = [&WAITING[..], &ISOLATED, &COMPUTING].concat();
    packages::install(&later.iter().flat_map(|step| step.needs).copied().collect::<Vec<_>>())?;

    let parts = [("--waiting", "0"), ("--isolated", "0"), ("--computing", "19")];
    let broker = tidy::root()?.join("target/debug/walser");
    let parts = parts.into_iter().map(|(part, niceness)| Part::start(part, niceness, &broker));
    Part::finish(parts.collect::<Result<_>>()?)?;
    Ok(ExitCode::SUCCESS)
}

/// On a disk that is nearly full, brokers refuse records, and every client of a check would wait for its timeout.
fn ensure_room() -> Result<()> {
    let output = Command::new("df").arg("-Pk").arg(tidy::root()?).output()?;
    let text = String::from_utf8_lossy(&output.stdout);
    let free_kib =
        text.lines().nth(1).and_then(|it| it.split_whitespace().nth(3)?.parse::<u64>().ok());
    let free_gib = free_kib.context("df does not tell the free space")? >> 20;
    ensure!(
        free_gib >= FREE_GIB_MIN,
        "the checks need {FREE_GIB_MIN} GiB on the disk, but {free_gib} are free"
    );
    Ok(())
}

/// A command line as a verb takes it.
pub(crate) fn words(line: &str) -> Vec<String> {
    line.split_whitespace().map(str::to_owned).collect()
}

pub(crate) fn cargo(arguments: &[&str]) -> Result<ExitCode> {
    done(Command::new("cargo").args(arguments))
}

fn done(command: &mut Command) -> Result<ExitCode> {
    let status = command.current_dir(tidy::root()?).status();
    let status =
        status.with_context(|| format!("{:?} cannot be started", command.get_program()))?;
    Ok(if status.success() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
