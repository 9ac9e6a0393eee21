//! Every check there is, each in its full size.

use std::process::{Command, ExitCode};

use anyhow::{Context, Result, ensure};

use crate::ci::{CLIPPY, FMT, GUIDE, HARNESS, HELM, PYTHON_LINTS, QUICKSTART, TESTS, TIDY};
use crate::commands::{cargo, split_args};
use crate::packages::{BUILDAH, CXX, IP, PYTHON, SYSTEMD, VALGRIND};
use crate::steps::Step;
use crate::{crash, differential, dist, fuzz, pytest};

const STEPS: &[&Step] = &[
    &FMT,
    &TIDY,
    &HARNESS,
    &CLIPPY,
    &Step {
        name: "features",
        description: "the broker without each of its optional protocols",
        required_programs: &[],
        run: || {
            lint_feature_sets(&[
                "",
                "http,nats",
                "amqp,mqtt,registry",
                "export,outbox,rocketmq,stomp",
            ])
        },
    },
    &PYTHON_LINTS,
    &TESTS,
    &Step {
        name: "differential",
        description: "our codec against the kafka-protocol crate and Kafka's own classes",
        required_programs: &[&PYTHON],
        run: || differential::run(&[]),
    },
    &Step {
        name: "clients",
        description: "all real clients, all flows; docs/compatibility.md must not change",
        required_programs: &[&PYTHON],
        run: || pytest::full("clients/test_kafka.py::test_flows"),
    },
    &Step {
        name: "failover",
        description: "all real clients against three nodes that die and come back",
        required_programs: &[&PYTHON],
        run: || pytest::full("clients/test_kafka.py::test_failover"),
    },
    &Step {
        name: "scram",
        description: "all real clients over SASL_SSL",
        required_programs: &[&PYTHON],
        run: || pytest::full("clients/test_kafka.py::test_login[scram]"),
    },
    &Step {
        name: "certificates",
        description: "all real clients with a client certificate",
        required_programs: &[&PYTHON],
        run: || pytest::full("clients/test_kafka.py::test_login[certificate]"),
    },
    &Step {
        name: "security",
        description: "three nodes with TLS: certificates, every way to log in, Kafka's tools for ACLs and quotas",
        required_programs: &[&PYTHON],
        run: || pytest::full("tools/test_security.py"),
    },
    &Step {
        name: "balance",
        description: "Kafka's --throttle, and reads from a follower in the rack",
        required_programs: &[&PYTHON],
        run: || pytest::full("tools/test_balance.py"),
    },
    &Step {
        name: "containers",
        description: "the Compose file and the StatefulSet, as processes in network namespaces (root, Linux)",
        required_programs: &[&PYTHON, &IP],
        run: || pytest::full("packages/test_containers.py"),
    },
    &HELM,
    &Step {
        name: "kubernetes",
        description: "the chart in a real control plane, with its pods under Podman (root, Linux)",
        required_programs: &[&PYTHON, &IP],
        run: || pytest::full("packages/test_kubernetes.py"),
    },
    &Step {
        name: "programs",
        description: "Kafka Streams, Connect, MirrorMaker 2 and others, while processes are killed",
        required_programs: &[&PYTHON],
        run: || pytest::full("clients/test_programs.py"),
    },
    &QUICKSTART,
    &GUIDE,
    &Step {
        name: "console",
        description: "every page of the console in Chromium, also with 10,000 topics and on three nodes",
        required_programs: &[],
        run: || crate::console::run(&[]),
    },
    &Step {
        name: "http",
        description: "the HTTP API and the metrics, on one node and on three; schemathesis",
        required_programs: &[&PYTHON],
        run: || {
            pytest::full(
                "clients/http_api/test_access.py clients/http_api/test_admin.py clients/http_api/test_health.py clients/http_api/test_records.py clients/http_api/test_schema.py",
            )
        },
    },
    &Step {
        name: "import",
        description: "a real Kafka's log directory, imported and compared",
        required_programs: &[&PYTHON],
        run: || pytest::full("peers/test_importing.py"),
    },
    &Step {
        name: "queues",
        description: "share consumers and their tools, on one node and on three",
        required_programs: &[&PYTHON],
        run: || pytest::full("clients/test_queues.py"),
    },
    &Step {
        name: "from-rabbitmq",
        description: "an import and the management API beside RabbitMQ, and its tools (root, micromamba)",
        required_programs: &[&PYTHON],
        run: || pytest::full("peers/test_from_rabbitmq.py"),
    },
    &Step {
        name: "from-mosquitto",
        description: "an import and a bridge beside Mosquitto, special names, and HAProxy (needs micromamba)",
        required_programs: &[&PYTHON],
        run: || pytest::full("peers/test_from_mosquitto.py"),
    },
    &Step {
        name: "insight",
        description: "the views for operators on one node and on three, and with 10,000 queues and connections",
        required_programs: &[&PYTHON],
        run: || pytest::full("tools/test_insight.py"),
    },
    &Step {
        name: "prometheus",
        description: "the dashboard's queries and the alert rules in a real Prometheus",
        required_programs: &[&PYTHON],
        run: || pytest::full("clients/http_api/test_prometheus.py"),
    },
    &Step {
        name: "alerts",
        description: "each alert rule, raised by a real cause in a real Prometheus (root, Linux)",
        required_programs: &[&PYTHON, &IP],
        run: || pytest::full("faults/test_alerts.py"),
    },
    &Step {
        name: "rocketmq",
        description: "the official RocketMQ clients, on one node and on three",
        required_programs: &[&PYTHON],
        run: || pytest::full("clients/test_rocketmq.py"),
    },
    &Step {
        name: "remoting",
        description: "RocketMQ's classic clients and mqadmin, on one node and on three",
        required_programs: &[&PYTHON],
        run: || pytest::full("clients/test_remoting.py::test_remoting"),
    },
    &Step {
        name: "edges",
        description: "corner cases of Remoting, with raw frames",
        required_programs: &[&PYTHON],
        run: || pytest::full("clients/test_remoting.py::test_edges"),
    },
    &Step {
        name: "find",
        description: "the index of keys with quotas and moves",
        required_programs: &[&PYTHON],
        run: || {
            pytest::full(
                "tools/test_find.py::test_quota tools/test_find.py::test_frequent_key tools/test_find.py::test_move_between_log_dirs tools/test_find.py::test_move_between_nodes",
            )
        },
    },
    &Step {
        name: "schemas",
        description: "the schema registry with five real clients, kills and rights",
        required_programs: &[&PYTHON],
        run: || pytest::full("clients/test_schemas.py"),
    },
    &Step {
        name: "avro",
        description: "our verdicts on 100,000 pairs of schemas against Apache Avro's",
        required_programs: &[&PYTHON],
        run: || pytest::full("peers/test_avro.py"),
    },
    &Step {
        name: "export",
        description: "DuckDB and Spark read exports, through kills and changes of schemas",
        required_programs: &[&PYTHON],
        run: || pytest::full("tools/test_export.py"),
    },
    &Step {
        name: "outbox",
        description: "the outbox, the inbox and their examples with PostgreSQL, also on three nodes and on Kafka",
        required_programs: &[&PYTHON],
        run: || pytest::full("tools/test_outbox.py"),
    },
    &Step {
        name: "tiers",
        description: "tiered storage and backups with SeaweedFS, also on three nodes",
        required_programs: &[&PYTHON],
        run: || pytest::full("tools/test_tiers.py"),
    },
    &Step {
        name: "mirror",
        description: "the traps of a mirror, and a Streams application that moves from three nodes of Kafka",
        required_programs: &[&PYTHON],
        run: || pytest::full("tools/test_mirror.py::test_mirror"),
    },
    &Step {
        name: "mirror-faults",
        description: "the check of each trap fails when its guard is off",
        required_programs: &[&PYTHON],
        run: || {
            pytest::without_broker("tools/test_mirror.py::test_a_check_fails_without_its_guard")
        },
    },
    &Step {
        name: "levels",
        description: "each level of delivery keeps its promise under kills and splits (root, Linux)",
        required_programs: &[&PYTHON, &IP],
        run: || pytest::full("faults/test_levels.py"),
    },
    &Step {
        name: "mqtt",
        description: "MQTT's statements and clients on one node, on three and on Mosquitto (needs micromamba)",
        required_programs: &[&PYTHON],
        run: || pytest::full("clients/test_mqtt.py"),
    },
    &Step {
        name: "amqp",
        description: "the clients of AMQP 0-9-1 on one node, on three and on RabbitMQ (needs micromamba)",
        required_programs: &[&PYTHON],
        run: || pytest::full("clients/test_amqp.py"),
    },
    &Step {
        name: "amqp10",
        description: "Qpid JMS, Proton and rhea, also on Artemis and RabbitMQ (root, micromamba)",
        required_programs: &[&PYTHON],
        run: || pytest::full("clients/test_amqp10.py"),
    },
    &Step {
        name: "stomp",
        description: "the clients of STOMP, also on RabbitMQ (root, micromamba)",
        required_programs: &[&PYTHON],
        run: || pytest::full("clients/test_stomp.py"),
    },
    &Step {
        name: "nats",
        description: "the clients of NATS, also on nats-server, and services",
        required_programs: &[&PYTHON],
        run: || pytest::full("clients/test_nats.py clients/test_nats_examples.py"),
    },
    &Step {
        name: "jetstream",
        description: "JetStream with nats-py, nats.js, async-nats, the nats tool and Kafka's clients, also under kills and ACLs",
        required_programs: &[&PYTHON],
        run: || pytest::full("clients/test_jetstream.py clients/test_jetstream_clients.py"),
    },
    &Step {
        name: "jetstream-go",
        description: "the JetStream tests of nats.go, for its new and its old API",
        required_programs: &[&PYTHON],
        run: || pytest::full("clients/test_jetstream_go.py"),
    },
    &Step {
        name: "peers-jetstream",
        description: "random JetStream programs beside nats-server",
        required_programs: &[&PYTHON],
        run: || pytest::full("peers/test_jetstream_programs.py"),
    },
    &Step {
        name: "peers-nats",
        description: "random client programs beside nats-server",
        required_programs: &[&PYTHON],
        run: || pytest::full("peers/test_random_programs.py::test_random_programs[nats]"),
    },
    &Step {
        name: "peers-mqtt",
        description: "random client programs beside Mosquitto",
        required_programs: &[&PYTHON],
        run: || pytest::full("peers/test_random_programs.py::test_random_programs[mqtt]"),
    },
    &Step {
        name: "peers-amqp",
        description: "random programs with exchanges and queues beside RabbitMQ",
        required_programs: &[&PYTHON],
        run: || pytest::full("peers/test_random_programs.py::test_random_programs[amqp]"),
    },
    &Step {
        name: "peers-channels",
        description: "random programs with channels and consumers beside RabbitMQ",
        required_programs: &[&PYTHON],
        run: || pytest::full("peers/test_random_programs.py::test_random_programs[amqp-channels]"),
    },
    &Step {
        name: "peers-remoting",
        description: "random programs of a classic client beside Apache RocketMQ",
        required_programs: &[&PYTHON],
        run: || pytest::full("peers/test_random_programs.py::test_random_programs[remoting]"),
    },
    &Step {
        name: "peers-grpc",
        description: "random programs of a gRPC client beside Apache RocketMQ",
        required_programs: &[&PYTHON],
        run: || pytest::full("peers/test_random_programs.py::test_random_programs[grpc]"),
    },
    &Step {
        name: "notify",
        description: "notices: their rules, rights and channels, and kills at each step",
        required_programs: &[&PYTHON],
        run: || pytest::full("clients/test_notify.py"),
    },
    &Step {
        name: "limits",
        description: "each limit and just above, and 200 clients of each protocol that read nothing",
        required_programs: &[&PYTHON],
        run: || pytest::full("faults/test_bounds.py"),
    },
    &Step {
        name: "slips",
        description: "forgotten options, denials on the broker's own writes, and printed advice, on one node and on three",
        required_programs: &[&PYTHON, &IP],
        run: || pytest::full("faults/test_slips.py"),
    },
    &Step {
        name: "sim",
        description: "a whole cluster under simulated faults: each seed of sim/seeds.txt twice, and others for ten minutes",
        required_programs: &[],
        run: || {
            ensure!(
                crate::sim::run(&[])? == ExitCode::SUCCESS,
                "a seed of sim/seeds.txt fails"
            );
            crate::sim::run(&split_args("--minutes 10"))
        },
    },
    &Step {
        name: "pairs",
        description: "arbitrary messages through every pair of protocols, and counts that leave out the broker's records",
        required_programs: &[&PYTHON],
        run: || pytest::full("clients/test_pairs.py clients/test_faithful.py"),
    },
    &Step {
        name: "admin",
        description: "Kafka's tools: the table of APIs beside Kafka's, settings, moves under load",
        required_programs: &[&PYTHON],
        run: || pytest::full("tools/test_admin.py"),
    },
    &Step {
        name: "slim",
        description: "a cluster in which two nodes are built without a protocol that it uses",
        required_programs: &[&PYTHON],
        run: || pytest::full("faults/test_slim.py"),
    },
    &Step {
        name: "package",
        description: "the static binary, the image and the systemd unit",
        required_programs: &[&BUILDAH, &SYSTEMD],
        run: || dist::run(&split_args("--check --profile release")),
    },
    &Step {
        name: "release",
        description: "the files of a release for this machine, each installed in a clean place",
        required_programs: &[],
        run: || {
            crate::release::run(&split_args(&format!(
                "--check --dirty --profile release --arch {}",
                std::env::consts::ARCH
            )))
        },
    },
    &Step {
        name: "pip",
        description: "pip install from a clone, a git URL and an sdist, and the inbox without the binary",
        required_programs: &[&PYTHON],
        run: || pytest::without_broker("packages/test_python.py"),
    },
    &Step {
        name: "portable",
        description: "the tests, with the system calls that are used on macOS",
        required_programs: &[],
        run: || {
            // These need a limit on what the kernel takes for a socket, and `syncfs`.
            let skipped = "--skip loses_or_doubles --skip loses_nor_doubles --skip synced_through_a_descriptor";
            let line = format!("test --workspace --features walser-env/portable -- {skipped}");
            cargo(&Vec::from_iter(line.split(' ')))
        },
    },
    &Step {
        name: "site",
        description: "the manual as a site, and the links in it",
        required_programs: &[&PYTHON],
        run: || pytest::without_broker("packages/test_site.py"),
    },
    &Step {
        name: "instructions",
        description: "instructions per request, against the counts in the repository",
        required_programs: &[&VALGRIND],
        run: || crate::bench::run(&split_args("--counts")),
    },
    &Step {
        name: "growth",
        description: "the cost of each operation at a usual size and at ten times that",
        required_programs: &[&PYTHON],
        run: || crate::python::build_and_run("bench/scripts/growth/run.py", &[], &[]),
    },
    &Step {
        name: "trials",
        description: "crashes and faults of simulated disks",
        required_programs: &[],
        run: || crash::run(&split_args("trials --trials 200000")),
    },
    &Step {
        name: "schedules",
        description: "a million simulated schedules of replication",
        required_programs: &[],
        run: || run_replication_schedules(1_000_000),
    },
    &Step {
        name: "kills",
        description: "kill -9 of the release binary under load",
        required_programs: &[&PYTHON],
        run: || pytest::full("faults/test_crash.py::test_kills"),
    },
    &Step {
        name: "power",
        description: "power cuts while the broker writes (root, Linux)",
        required_programs: &[&PYTHON],
        run: || pytest::full("faults/test_crash.py::test_power"),
    },
    &Step {
        name: "damage",
        description: "truncation and flipped bits in every kind of file",
        required_programs: &[&PYTHON],
        run: || pytest::full("faults/test_crash.py::test_damage"),
    },
    &Step {
        name: "calls",
        description: "each system call on the log directory fails once",
        required_programs: &[&PYTHON],
        run: || pytest::full("faults/test_crash.py::test_calls"),
    },
    &Step {
        name: "log-dirs",
        description: "each system call on one of two log directories fails once",
        required_programs: &[&PYTHON],
        run: || pytest::full("faults/test_crash.py::test_log_dirs"),
    },
    &Step {
        name: "contract",
        description: "every rule, for every way in, under every event (root, Linux)",
        required_programs: &[&PYTHON, &IP],
        run: || pytest::full("faults/test_contract.py::test_events"),
    },
    &Step {
        name: "contract-hour",
        description: "the contract's events in random order for an hour, under load (root, Linux)",
        required_programs: &[&PYTHON, &IP],
        run: || pytest::full("faults/test_contract.py::test_random_events_for_an_hour"),
    },
    &Step {
        name: "chaos",
        description: "three nodes of real processes under faults, for 20 minutes (root, Linux)",
        required_programs: &[&PYTHON, &IP],
        run: || pytest::full("faults/test_chaos.py::test_chaos[plain-nodes3]"),
    },
    &Step {
        name: "chaos-tiered",
        description: "the same with tiered storage (root, Linux)",
        required_programs: &[&PYTHON, &IP],
        run: || pytest::full("faults/test_chaos.py::test_chaos[tiered-nodes3]"),
    },
    &Step {
        name: "chaos-tls",
        description: "five nodes with TLS under faults, for 30 minutes (root, Linux)",
        required_programs: &[&PYTHON, &IP],
        run: || pytest::full("faults/test_chaos.py::test_chaos[tls-nodes5]"),
    },
    &Step {
        name: "chaos-growing",
        description: "a cluster that grows to six nodes and shrinks under faults (root, Linux)",
        required_programs: &[&PYTHON, &IP],
        run: || pytest::full("faults/test_chaos.py::test_chaos[growing-nodes6]"),
    },
    &Step {
        name: "chaos-planted",
        description: "the checks of those clusters find each planted fault (root, Linux)",
        required_programs: &[&PYTHON, &IP],
        run: || pytest::full("faults/test_chaos.py::test_a_planted_fault_is_found"),
    },
    &Step {
        name: "fuzz",
        description: "hostile bytes for every decoder, a minute each",
        required_programs: &[&CXX],
        run: || fuzz::run(&split_args("--minutes 1")),
    },
];

pub(super) fn names() -> Vec<&'static str> {
    STEPS.iter().map(|step| step.name).collect()
}

pub(super) fn find_by_name(name: &str) -> Result<&'static Step> {
    let step = STEPS.iter().copied().find(|step| step.name == name);
    step.with_context(|| format!("no check {name}; --list names all"))
}

/// Runs the replication simulation test with `count` random schedules of messages, crashes and
/// elections.
fn run_replication_schedules(count: u32) -> Result<ExitCode> {
    let mut test = Command::new("cargo");
    test.args(split_args(
        "test --quiet --lib --release --package walser-replication machine::simulation::schedules",
    ));
    let output = test
        .env("REPLICATION_SCHEDULES", count.to_string())
        .output()?;
    let text = [output.stdout, output.stderr].concat();
    let text = String::from_utf8_lossy(&text);
    // A filter that matches no test succeeds too.
    ensure!(
        output.status.success() && text.contains(" 1 passed"),
        "{text}"
    );
    Ok(ExitCode::SUCCESS)
}

/// Runs clippy on the broker once for each comma-separated set of Cargo features, without the
/// default ones.
fn lint_feature_sets(feature_sets: &[&str]) -> Result<ExitCode> {
    for &features in feature_sets {
        let lint = [
            "clippy",
            "--quiet",
            "--no-default-features",
            "--features",
            features,
            "--",
            "-D",
            "warnings",
        ];
        ensure!(
            cargo(&lint)? == ExitCode::SUCCESS,
            "the build with only '{features}' fails"
        );
    }
    Ok(ExitCode::SUCCESS)
}
