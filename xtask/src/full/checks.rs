//! Every check there is, each in its full size.

use std::process::{Command, ExitCode};

use anyhow::{Context, Result, ensure};

use crate::ci::{
    CLIPPY, FMT, GUIDE, HARNESS, HELM, PYTHON_LINTS, QUICKSTART, TESTS, TIDY, cargo, words,
};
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
        about: "the broker without each of its optional protocols",
        needs: &[],
        run: || features(&["", "http,nats", "amqp,mqtt,registry", "export,outbox,rocketmq,stomp"]),
    },
    &PYTHON_LINTS,
    &TESTS,
    &Step {
        name: "differential",
        about: "our codec against the kafka-protocol crate and Kafka's own classes",
        needs: &[&PYTHON],
        run: || differential::run(&[]),
    },
    &Step {
        name: "clients",
        about: "all real clients, all flows; docs/compatibility.md must not change",
        needs: &[&PYTHON],
        run: || pytest::full("clients/test_kafka.py::test_flows"),
    },
    &Step {
        name: "failover",
        about: "all real clients against three nodes that die and come back",
        needs: &[&PYTHON],
        run: || pytest::full("clients/test_kafka.py::test_failover"),
    },
    &Step {
        name: "scram",
        about: "all real clients over SASL_SSL",
        needs: &[&PYTHON],
        run: || pytest::full("clients/test_kafka.py::test_login[scram]"),
    },
    &Step {
        name: "certificates",
        about: "all real clients with a client certificate",
        needs: &[&PYTHON],
        run: || pytest::full("clients/test_kafka.py::test_login[certificate]"),
    },
    &Step {
        name: "security",
        about: "three nodes with TLS: certificates, every way to log in, Kafka's tools for ACLs and quotas",
        needs: &[&PYTHON],
        run: || pytest::full("tools/test_security.py"),
    },
    &Step {
        name: "balance",
        about: "Kafka's --throttle, and reads from a follower in the rack",
        needs: &[&PYTHON],
        run: || pytest::full("tools/test_balance.py"),
    },
    &Step {
        name: "containers",
        about: "the Compose file and the StatefulSet, as processes in network namespaces (root, Linux)",
        needs: &[&PYTHON, &IP],
        run: || pytest::full("packages/test_containers.py"),
    },
    &HELM,
    &Step {
        name: "kubernetes",
        about: "the chart in a real control plane, with its pods under Podman (root, Linux)",
        needs: &[&PYTHON, &IP],
        run: || pytest::full("packages/test_kubernetes.py"),
    },
    &Step {
        name: "programs",
        about: "Kafka Streams, Connect, MirrorMaker 2 and others, while processes are killed",
        needs: &[&PYTHON],
        run: || pytest::full("clients/test_programs.py"),
    },
    &QUICKSTART,
    &GUIDE,
    &Step {
        name: "console",
        about: "every page of the console in Chromium, also with 10,000 topics and on three nodes",
        needs: &[],
        run: || crate::console::run(&[]),
    },
    &Step {
        name: "http",
        about: "the HTTP API and the metrics, on one node and on three; schemathesis",
        needs: &[&PYTHON],
        run: || {
            pytest::full(
                "clients/http_api/test_access.py clients/http_api/test_admin.py clients/http_api/test_health.py clients/http_api/test_records.py clients/http_api/test_schema.py",
            )
        },
    },
    &Step {
        name: "import",
        about: "a real Kafka's log directory, imported and compared",
        needs: &[&PYTHON],
        run: || pytest::full("peers/test_importing.py"),
    },
    &Step {
        name: "queues",
        about: "share consumers and their tools, on one node and on three",
        needs: &[&PYTHON],
        run: || pytest::full("clients/test_queues.py"),
    },
    &Step {
        name: "from-rabbitmq",
        about: "an import and the management API beside RabbitMQ, and its tools (root, micromamba)",
        needs: &[&PYTHON],
        run: || pytest::full("peers/test_from_rabbitmq.py"),
    },
    &Step {
        name: "from-mosquitto",
        about: "an import and a bridge beside Mosquitto, special names, and HAProxy (needs micromamba)",
        needs: &[&PYTHON],
        run: || pytest::full("peers/test_from_mosquitto.py"),
    },
    &Step {
        name: "insight",
        about: "the views for operators on one node and on three, and with 10,000 queues and connections",
        needs: &[&PYTHON],
        run: || pytest::full("tools/test_insight.py"),
    },
    &Step {
        name: "prometheus",
        about: "the dashboard's queries and the alert rules in a real Prometheus",
        needs: &[&PYTHON],
        run: || pytest::full("clients/http_api/test_prometheus.py"),
    },
    &Step {
        name: "alerts",
        about: "each alert rule, raised by a real cause in a real Prometheus (root, Linux)",
        needs: &[&PYTHON, &IP],
        run: || pytest::full("faults/test_alerts.py"),
    },
    &Step {
        name: "rocketmq",
        about: "the official RocketMQ clients, on one node and on three",
        needs: &[&PYTHON],
        run: || pytest::full("clients/test_rocketmq.py"),
    },
    &Step {
        name: "remoting",
        about: "RocketMQ's classic clients and mqadmin, on one node and on three",
        needs: &[&PYTHON],
        run: || pytest::full("clients/test_remoting.py::test_remoting"),
    },
    &Step {
        name: "edges",
        about: "corner cases of Remoting, with raw frames",
        needs: &[&PYTHON],
        run: || pytest::full("clients/test_remoting.py::test_edges"),
    },
    &Step {
        name: "find",
        about: "the index of keys with quotas and moves",
        needs: &[&PYTHON],
        run: || {
            pytest::full(
                "tools/test_find.py::test_quota tools/test_find.py::test_frequent_key tools/test_find.py::test_move_between_log_dirs tools/test_find.py::test_move_between_nodes",
            )
        },
    },
    &Step {
        name: "schemas",
        about: "the schema registry with five real clients, kills and rights",
        needs: &[&PYTHON],
        run: || pytest::full("clients/test_schemas.py"),
    },
    &Step {
        name: "avro",
        about: "our verdicts on 100,000 pairs of schemas against Apache Avro's",
        needs: &[&PYTHON],
        run: || pytest::full("peers/test_avro.py"),
    },
    &Step {
        name: "export",
        about: "DuckDB and Spark read exports, through kills and changes of schemas",
        needs: &[&PYTHON],
        run: || pytest::full("tools/test_export.py"),
    },
    &Step {
        name: "outbox",
        about: "the outbox, the inbox and their examples with PostgreSQL, also on three nodes and on Kafka",
        needs: &[&PYTHON],
        run: || pytest::full("tools/test_outbox.py"),
    },
    &Step {
        name: "tiers",
        about: "tiered storage and backups with SeaweedFS, also on three nodes",
        needs: &[&PYTHON],
        run: || pytest::full("tools/test_tiers.py"),
    },
    &Step {
        name: "mirror",
        about: "the traps of a mirror, and a Streams application that moves from three nodes of Kafka",
        needs: &[&PYTHON],
        run: || pytest::full("tools/test_mirror.py::test_mirror"),
    },
    &Step {
        name: "mirror-faults",
        about: "the check of each trap fails when its guard is off",
        needs: &[&PYTHON],
        run: || {
            pytest::without_broker("tools/test_mirror.py::test_a_check_fails_without_its_guard")
        },
    },
    &Step {
        name: "levels",
        about: "each level of delivery keeps its promise under kills and splits (root, Linux)",
        needs: &[&PYTHON, &IP],
        run: || pytest::full("faults/test_levels.py"),
    },
    &Step {
        name: "mqtt",
        about: "MQTT's statements and clients on one node, on three and on Mosquitto (needs micromamba)",
        needs: &[&PYTHON],
        run: || pytest::full("clients/test_mqtt.py"),
    },
    &Step {
        name: "amqp",
        about: "the clients of AMQP 0-9-1 on one node, on three and on RabbitMQ (needs micromamba)",
        needs: &[&PYTHON],
        run: || pytest::full("clients/test_amqp.py"),
    },
    &Step {
        name: "amqp10",
        about: "Qpid JMS, Proton and rhea, also on Artemis and RabbitMQ (root, micromamba)",
        needs: &[&PYTHON],
        run: || pytest::full("clients/test_amqp10.py"),
    },
    &Step {
        name: "stomp",
        about: "the clients of STOMP, also on RabbitMQ (root, micromamba)",
        needs: &[&PYTHON],
        run: || pytest::full("clients/test_stomp.py"),
    },
    &Step {
        name: "nats",
        about: "the clients of NATS, also on nats-server, and services",
        needs: &[&PYTHON],
        run: || pytest::full("clients/test_nats.py clients/test_nats_examples.py"),
    },
    &Step {
        name: "peers-nats",
        about: "random client programs beside nats-server",
        needs: &[&PYTHON],
        run: || pytest::full("peers/test_random_programs.py::test_random_programs[nats]"),
    },
    &Step {
        name: "peers-mqtt",
        about: "random client programs beside Mosquitto",
        needs: &[&PYTHON],
        run: || pytest::full("peers/test_random_programs.py::test_random_programs[mqtt]"),
    },
    &Step {
        name: "peers-amqp",
        about: "random programs with exchanges and queues beside RabbitMQ",
        needs: &[&PYTHON],
        run: || pytest::full("peers/test_random_programs.py::test_random_programs[amqp]"),
    },
    &Step {
        name: "peers-channels",
        about: "random programs with channels and consumers beside RabbitMQ",
        needs: &[&PYTHON],
        run: || pytest::full("peers/test_random_programs.py::test_random_programs[amqp-channels]"),
    },
    &Step {
        name: "peers-remoting",
        about: "random programs of a classic client beside Apache RocketMQ",
        needs: &[&PYTHON],
        run: || pytest::full("peers/test_random_programs.py::test_random_programs[remoting]"),
    },
    &Step {
        name: "peers-grpc",
        about: "random programs of a gRPC client beside Apache RocketMQ",
        needs: &[&PYTHON],
        run: || pytest::full("peers/test_random_programs.py::test_random_programs[grpc]"),
    },
    &Step {
        name: "notify",
        about: "notices: their rules, rights and channels, and kills at each step",
        needs: &[&PYTHON],
        run: || pytest::full("clients/test_notify.py"),
    },
    &Step {
        name: "limits",
        about: "each limit and just above, and 200 clients of each protocol that read nothing",
        needs: &[&PYTHON],
        run: || pytest::full("faults/test_bounds.py"),
    },
    &Step {
        name: "slips",
        about: "forgotten options, denials on the broker's own writes, and printed advice, on one node and on three",
        needs: &[&PYTHON, &IP],
        run: || pytest::full("faults/test_slips.py"),
    },
    &Step {
        name: "sim",
        about: "a whole cluster under simulated faults, one seed after another for ten minutes",
        needs: &[],
        run: || crate::sim::run(&words("--minutes 10")),
    },
    &Step {
        name: "pairs",
        about: "arbitrary messages through every pair of protocols, and counts that leave out the broker's records",
        needs: &[&PYTHON],
        run: || pytest::full("clients/test_pairs.py clients/test_faithful.py"),
    },
    &Step {
        name: "admin",
        about: "Kafka's tools: the table of APIs beside Kafka's, settings, moves under load",
        needs: &[&PYTHON],
        run: || pytest::full("tools/test_admin.py"),
    },
    &Step {
        name: "slim",
        about: "a cluster in which two nodes are built without a protocol that it uses",
        needs: &[&PYTHON],
        run: || pytest::full("faults/test_slim.py"),
    },
    &Step {
        name: "package",
        about: "the static binary, the image and the systemd unit",
        needs: &[&BUILDAH, &SYSTEMD],
        run: || dist::run(&words("--check --profile release")),
    },
    &Step {
        name: "release",
        about: "the files of a release for this machine, each installed in a clean place",
        needs: &[],
        run: || {
            crate::release::run(&words(&format!(
                "--check --dirty --profile release --arch {}",
                std::env::consts::ARCH
            )))
        },
    },
    &Step {
        name: "pip",
        about: "pip install from a clone, a git URL and an sdist, and the inbox without the binary",
        needs: &[&PYTHON],
        run: || pytest::without_broker("packages/test_python.py"),
    },
    &Step {
        name: "portable",
        about: "the tests, with the system calls that are used on macOS",
        needs: &[],
        run: || {
            // These need a limit on what the kernel takes for a socket, and `syncfs`.
            let skipped = "--skip loses_or_doubles --skip loses_nor_doubles --skip synced_through_a_descriptor";
            let line = format!("test --workspace --features walser-env/portable -- {skipped}");
            cargo(&Vec::from_iter(line.split(' ')))
        },
    },
    &Step {
        name: "site",
        about: "the manual as a site, and the links in it",
        needs: &[&PYTHON],
        run: || pytest::without_broker("packages/test_site.py"),
    },
    &Step {
        name: "instructions",
        about: "instructions per request, against the counts in the repository",
        needs: &[&VALGRIND],
        run: || crate::bench::run(&words("--counts")),
    },
    &Step {
        name: "trials",
        about: "crashes and faults of simulated disks",
        needs: &[],
        run: || crash::run(&words("trials --trials 200000")),
    },
    &Step {
        name: "schedules",
        about: "a million simulated schedules of replication",
        needs: &[],
        run: || schedules(1_000_000),
    },
    &Step {
        name: "kills",
        about: "kill -9 of the release binary under load",
        needs: &[&PYTHON],
        run: || pytest::full("faults/test_crash.py::test_kills"),
    },
    &Step {
        name: "power",
        about: "power cuts while the broker writes (root, Linux)",
        needs: &[&PYTHON],
        run: || pytest::full("faults/test_crash.py::test_power"),
    },
    &Step {
        name: "damage",
        about: "truncation and flipped bits in every kind of file",
        needs: &[&PYTHON],
        run: || pytest::full("faults/test_crash.py::test_damage"),
    },
    &Step {
        name: "calls",
        about: "each system call on the log directory fails once",
        needs: &[&PYTHON],
        run: || pytest::full("faults/test_crash.py::test_calls"),
    },
    &Step {
        name: "log-dirs",
        about: "each system call on one of two log directories fails once",
        needs: &[&PYTHON],
        run: || pytest::full("faults/test_crash.py::test_log_dirs"),
    },
    &Step {
        name: "contract",
        about: "every rule, for every way in, under every event (root, Linux)",
        needs: &[&PYTHON, &IP],
        run: || pytest::full("faults/test_contract.py::test_events"),
    },
    &Step {
        name: "contract-hour",
        about: "the contract's events in random order for an hour, under load (root, Linux)",
        needs: &[&PYTHON, &IP],
        run: || pytest::full("faults/test_contract.py::test_random_events_for_an_hour"),
    },
    &Step {
        name: "chaos",
        about: "three nodes of real processes under faults, for 20 minutes (root, Linux)",
        needs: &[&PYTHON, &IP],
        run: || pytest::full("faults/test_chaos.py::test_chaos[plain-nodes3]"),
    },
    &Step {
        name: "chaos-tiered",
        about: "the same with tiered storage (root, Linux)",
        needs: &[&PYTHON, &IP],
        run: || pytest::full("faults/test_chaos.py::test_chaos[tiered-nodes3]"),
    },
    &Step {
        name: "chaos-tls",
        about: "five nodes with TLS under faults, for 30 minutes (root, Linux)",
        needs: &[&PYTHON, &IP],
        run: || pytest::full("faults/test_chaos.py::test_chaos[tls-nodes5]"),
    },
    &Step {
        name: "chaos-growing",
        about: "a cluster that grows to six nodes and shrinks under faults (root, Linux)",
        needs: &[&PYTHON, &IP],
        run: || pytest::full("faults/test_chaos.py::test_chaos[growing-nodes6]"),
    },
    &Step {
        name: "chaos-planted",
        about: "the checks of those clusters find each planted fault (root, Linux)",
        needs: &[&PYTHON, &IP],
        run: || pytest::full("faults/test_chaos.py::test_a_planted_fault_is_found"),
    },
    &Step {
        name: "fuzz",
        about: "hostile bytes for every decoder, a minute each",
        needs: &[&CXX],
        run: || fuzz::run(&words("--minutes 1")),
    },
];

pub(super) fn names() -> Vec<&'static str> {
    STEPS.iter().map(|step| step.name).collect()
}

pub(super) fn named(name: &str) -> Result<&'static Step> {
    let step = STEPS.iter().copied().find(|step| step.name == name);
    step.with_context(|| format!("no check {name}; --list names all"))
}

/// Runs so many schedules of the replication rules.
fn schedules(count: u32) -> Result<ExitCode> {
    let mut test = Command::new("cargo");
    test.args(words(
        "test --quiet --lib --release --package walser-replication machine::simulation::schedules",
    ));
    let output = test.env("REPLICATION_SCHEDULES", count.to_string()).output()?;
    let said = [output.stdout, output.stderr].concat();
    let said = String::from_utf8_lossy(&said);
    // A filter that matches no test succeeds too.
    ensure!(output.status.success() && said.contains(" 1 passed"), "{said}");
    Ok(ExitCode::SUCCESS)
}

fn features(builds: &[&str]) -> Result<ExitCode> {
    for &kept in builds {
        let lint = [
            "clippy",
            "--quiet",
            "--no-default-features",
            "--features",
            kept,
            "--",
            "-D",
            "warnings",
        ];
        ensure!(cargo(&lint)? == ExitCode::SUCCESS, "the build with only '{kept}' fails");
    }
    Ok(ExitCode::SUCCESS)
}
