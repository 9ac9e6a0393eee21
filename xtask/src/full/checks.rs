//! Every check there is, each in its full size.

use std::process::{Command, ExitCode};

use anyhow::{Context, Result, ensure};

use crate::ci::{CLIPPY, FMT, GUIDE, HARNESS, PYTHON_LINTS, QUICKSTART, TESTS, TIDY, cargo, words};
use crate::packages::{BUILDAH, CXX, IP, PYTHON, SYSTEMD, VALGRIND};
use crate::steps::Step;
use crate::{chaos, compat, contract, crash, differential, dist, fuzz, import, programs, upgrade};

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
        run: || compat::run(&words("--check")),
    },
    &Step {
        name: "failover",
        about: "all real clients against three nodes that die and come back",
        needs: &[&PYTHON],
        run: || compat::run(&words("--nodes 3")),
    },
    &Step {
        name: "scram",
        about: "all real clients over SASL_SSL",
        needs: &[&PYTHON],
        run: || compat::run(&words("--login scram")),
    },
    &Step {
        name: "certificates",
        about: "all real clients with a client certificate",
        needs: &[&PYTHON],
        run: || compat::run(&words("--login certificate")),
    },
    &Step {
        name: "security",
        about: "three nodes with TLS: certificates, every way to log in, Kafka's tools for ACLs and quotas",
        needs: &[&PYTHON],
        run: || crate::python::build_and_run("compat/tools/security/run.py", &[], &[]),
    },
    &Step {
        name: "balance",
        about: "Kafka's --throttle, reads from a follower in the rack, and producers while a node is filled",
        needs: &[&PYTHON],
        run: || crate::python::build_and_run("compat/tools/balance/run.py", &[], &[]),
    },
    &Step {
        name: "containers",
        about: "the Compose file and the StatefulSet, as processes in network namespaces (root, Linux)",
        needs: &[&PYTHON, &IP],
        run: || crate::python::build_and_run("compat/packages/containers/run.py", &[], &[]),
    },
    &Step {
        name: "programs",
        about: "Kafka Streams, Connect, MirrorMaker 2 and others, while processes are killed",
        needs: &[&PYTHON],
        run: || programs::run(&[]),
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
        run: || crate::python::build_and_run("compat/clients/http_api/run.py", &[], &[]),
    },
    &Step {
        name: "import",
        about: "a real Kafka's log directory, imported and compared",
        needs: &[&PYTHON],
        run: || import::run(&[]),
    },
    &Step {
        name: "queues",
        about: "share consumers and their tools, on one node and on three",
        needs: &[&PYTHON],
        run: || crate::python::build_and_run("compat/clients/queues/run.py", &[], &[]),
    },
    &Step {
        name: "from-rabbitmq",
        about: "an import and the management API beside RabbitMQ, and its tools (needs micromamba)",
        needs: &[&PYTHON],
        run: || crate::python::build_and_run("compat/peers/from_rabbitmq/run.py", &[], &[]),
    },
    &Step {
        name: "from-mosquitto",
        about: "an import and a bridge beside Mosquitto, special names, and HAProxy (needs micromamba)",
        needs: &[&PYTHON],
        run: || crate::python::build_and_run("compat/peers/from_mosquitto/run.py", &[], &[]),
    },
    &Step {
        name: "insight",
        about: "the views for operators on one node and on three, and with 10,000 queues and connections",
        needs: &[&PYTHON],
        run: || {
            let all = "--check connections backlogs routes traces shares actors corners subscribers rights rollout size";
            crate::python::build_and_run("compat/tools/insight/run.py", &words(all), &[])
        },
    },
    &Step {
        name: "prometheus",
        about: "the dashboard's queries and the alert rules in a real Prometheus",
        needs: &[&PYTHON],
        run: || {
            crate::python::build_and_run("compat/clients/http_api/run.py", &words("--part prometheus"), &[])
        },
    },
    &Step {
        name: "alerts",
        about: "each alert rule, raised by a real cause in a real Prometheus (root, Linux)",
        needs: &[&PYTHON, &IP],
        run: || crate::python::build_and_run("compat/faults/alerts/run.py", &[], &[]),
    },
    &Step {
        name: "rocketmq",
        about: "the official RocketMQ clients, on one node and on three",
        needs: &[&PYTHON],
        run: || crate::python::build_and_run("compat/clients/rocketmq/run.py", &[], &[]),
    },
    &Step {
        name: "remoting",
        about: "RocketMQ's classic clients and mqadmin, on one node and on three",
        needs: &[&PYTHON],
        run: || crate::python::build_and_run("compat/clients/remoting/run.py", &[], &[]),
    },
    &Step {
        name: "edges",
        about: "corner cases of Remoting, with raw frames",
        needs: &[&PYTHON],
        run: || crate::python::build_and_run("compat/clients/remoting/edges.py", &[], &[]),
    },
    &Step {
        name: "find",
        about: "the index of keys with quotas and moves",
        needs: &[&PYTHON],
        run: || crate::python::build_and_run("compat/tools/find/run.py", &[], &[]),
    },
    &Step {
        name: "find-mixed",
        about: "searches by key beside a node of the released binary",
        needs: &[&PYTHON],
        run: || crate::python::build_and_run("compat/tools/find/run.py", &words("--check mixed"), &[]),
    },
    &Step {
        name: "schemas",
        about: "the schema registry with five real clients, kills and rights",
        needs: &[&PYTHON],
        run: || crate::python::build_and_run("compat/clients/schemas/run.py", &[], &[]),
    },
    &Step {
        name: "avro",
        about: "our verdicts on 100,000 pairs of schemas against Apache Avro's",
        needs: &[&PYTHON],
        run: || crate::python::build_and_run("compat/peers/avro/run.py", &[], &[]),
    },
    &Step {
        name: "export",
        about: "DuckDB reads exports, through kills and changes of schemas",
        needs: &[&PYTHON],
        run: || crate::python::build_and_run("compat/tools/export/run.py", &[], &[]),
    },
    &Step {
        name: "outbox",
        about: "the outbox, the inbox and their examples with PostgreSQL, also on three nodes and on Kafka",
        needs: &[&PYTHON],
        run: || crate::python::build_and_run("compat/tools/outbox/run.py", &[], &[]),
    },
    &Step {
        name: "tiers",
        about: "tiered storage and backups with SeaweedFS, also on three nodes",
        needs: &[&PYTHON],
        run: || crate::python::build_and_run("compat/tools/tiers/run.py", &[], &[]),
    },
    &Step {
        name: "mirror",
        about: "the traps of a mirror, and a Streams application that moves from three nodes of Kafka",
        needs: &[&PYTHON],
        run: || crate::python::build_and_run("compat/tools/mirror/run.py", &[], &[]),
    },
    &Step {
        name: "mirror-faults",
        about: "the check of each trap fails when its guard is off",
        needs: &[&PYTHON],
        run: || {
            crate::python::build_and_run(
                "compat/tools/mirror/run.py",
                &["--planted".to_owned()],
                &["--planted"],
            )
        },
    },
    &Step {
        name: "levels",
        about: "each level of delivery keeps its promise under kills and splits (root, Linux)",
        needs: &[&PYTHON, &IP],
        run: || crate::python::build_and_run("compat/faults/levels/run.py", &words("--repeats 1"), &[]),
    },
    &Step {
        name: "mqtt",
        about: "MQTT's statements and clients on one node, on three and on Mosquitto (needs micromamba)",
        needs: &[&PYTHON],
        run: || crate::python::build_and_run("compat/clients/mqtt/run.py", &[], &[]),
    },
    &Step {
        name: "amqp",
        about: "the clients of AMQP 0-9-1 on one node, on three and on RabbitMQ (needs micromamba)",
        needs: &[&PYTHON],
        run: || crate::python::build_and_run("compat/clients/amqp/run.py", &[], &[]),
    },
    &Step {
        name: "amqp10",
        about: "Qpid JMS, Proton and rhea, also on Artemis and RabbitMQ (needs micromamba)",
        needs: &[&PYTHON],
        run: || crate::python::build_and_run("compat/clients/amqp10/run.py", &[], &[]),
    },
    &Step {
        name: "stomp",
        about: "the clients of STOMP, also on RabbitMQ (needs micromamba)",
        needs: &[&PYTHON],
        run: || crate::python::build_and_run("compat/clients/stomp/run.py", &[], &[]),
    },
    &Step {
        name: "nats",
        about: "the clients of NATS, also on nats-server, and services",
        needs: &[&PYTHON],
        run: || crate::python::build_and_run("compat/clients/nats/run.py", &[], &[]),
    },
    &Step {
        name: "peers",
        about: "random client programs beside RabbitMQ, Mosquitto, nats-server and RocketMQ",
        needs: &[&PYTHON],
        run: || crate::python::build_and_run("compat/peers/random_programs/run.py", &[], &[]),
    },
    &Step {
        name: "notify",
        about: "notices: their rules, rights and channels, and kills at each step",
        needs: &[&PYTHON],
        run: || crate::python::build_and_run("compat/clients/notify/run.py", &[], &[]),
    },
    &Step {
        name: "limits",
        about: "each limit and just above, and 200 clients of each protocol that read nothing",
        needs: &[&PYTHON],
        run: || crate::python::build_and_run("compat/faults/bounds/run.py", &[], &[]),
    },
    &Step {
        name: "slips",
        about: "forgotten options, denials on the broker's own writes, and printed advice, on one node and on three",
        needs: &[&PYTHON, &IP],
        run: || crate::python::build_and_run("compat/faults/slips/run.py", &[], &[]),
    },
    &Step {
        name: "sim",
        about: "a whole cluster under simulated faults, one seed after another for ten minutes",
        needs: &[],
        run: || crate::sim::run(&words("--minutes 10")),
    },
    &Step {
        name: "pairs",
        about: "a message through every pair of protocols",
        needs: &[&PYTHON],
        run: || crate::python::build_and_run("compat/clients/pairs/run.py", &[], &[]),
    },
    &Step {
        name: "admin",
        about: "Kafka's tools: the table of APIs beside Kafka's, settings, moves under load",
        needs: &[&PYTHON],
        run: || crate::python::build_and_run("compat/tools/admin/run.py", &[], &[]),
    },
    &Step {
        name: "upgrade-0.2",
        about: "a cluster of release 0.2.0 is upgraded node by node under load",
        needs: &[&PYTHON],
        run: || upgrade::full("4ae1dc5"),
    },
    &Step {
        name: "upgrade-0.3",
        about: "a cluster of release 0.3.0 is upgraded node by node under load",
        needs: &[&PYTHON],
        run: || upgrade::full("4a70d7a"),
    },
    &Step {
        name: "upgrade-0.4",
        about: "a cluster of release 0.4.0 is upgraded node by node under load",
        needs: &[&PYTHON],
        run: || upgrade::full("b71702a"),
    },
    &Step {
        name: "slim",
        about: "a cluster in which two nodes are built without a protocol that it uses",
        needs: &[&PYTHON],
        run: upgrade::slim,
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
        run: || crate::site::run(&[]),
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
        run: || crash::full("trials"),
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
        run: || crash::full("kills"),
    },
    &Step {
        name: "power",
        about: "power cuts while the broker writes (root, Linux)",
        needs: &[&PYTHON],
        run: || crash::full("power"),
    },
    &Step {
        name: "damage",
        about: "truncation and flipped bits in every kind of file",
        needs: &[&PYTHON],
        run: || crash::full("damage"),
    },
    &Step {
        name: "calls",
        about: "each system call on the log directory fails once",
        needs: &[&PYTHON],
        run: || crash::full("calls"),
    },
    &Step {
        name: "log-dirs",
        about: "each system call on one of two log directories fails once",
        needs: &[&PYTHON],
        run: || crash::full("log-dirs"),
    },
    &Step {
        name: "contract",
        about: "every rule, for every way in, under every event (root, Linux)",
        needs: &[&PYTHON, &IP],
        run: contract::full,
    },
    &Step {
        name: "contract-hour",
        about: "the contract's events in random order for an hour, under load (root, Linux)",
        needs: &[&PYTHON, &IP],
        run: || contract::run(&words("--chaos 60 --rate 7000")),
    },
    &Step {
        name: "chaos",
        about: "clusters of real processes under faults (root, Linux)",
        needs: &[&PYTHON, &IP],
        run: chaos::full,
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
