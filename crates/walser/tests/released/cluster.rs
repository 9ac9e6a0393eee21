//! Opens the three folders of a released cluster, whose nodes were killed.
//!
//! `cluster.tar.zst` holds committed, aborted and open transactions, a queue, delayed records, a
//! user, ACLs and a quota. `cluster.contents` is what the released build served to
//! [`describe_topic`].
//!
//! The folders remember the addresses of their nodes, so this test needs the ports 20510 to 20539.

use std::fmt::Write as _;
use std::io::ErrorKind;
use std::process::Command;
use std::time::Duration;

use client::{Admin, ClientError, Cluster, CoordinatorKind};
use env::Env;
use env::clock::{Deadline, sleep, timeout};
use env::net::Listener;
use wire::ErrorCode;
use wire::messages::init_producer_id::InitProducerIdRequest;

use crate::released::contents::contents;
use crate::released::{KEEP_OFFSETS, archive, connect};
use crate::support::{Broker, Launched, Sandbox, finished, walser};

/// The listeners of node 1, without and with a login.
const OPEN: &str = "127.0.0.1:20510";
const LOGIN: &str = "127.0.0.1:20511";

/// No node listens here. The test does, to keep out a run in another checkout.
const GUARD_PORT: u16 = 20539;

const GROUPS: [&str; 2] = ["in-transaction", "new-protocol"];
const SHARE_GROUP: &str = "workers";
const OPEN_TRANSACTION: &str = "left-open";

const APP_LOGIN: &str = "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=SCRAM-SHA-256\n\
    sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required \
    username=\"app\" password=\"battery-staple\";\n";

/// A cluster that is not whole after this time is stuck.
pub const STUCK_AFTER: Duration = Duration::from_secs(50);
pub const PAUSE: Duration = Duration::from_millis(100);

/// Starts the cluster on a copy twice, as the second start reads what the first has written.
pub async fn opens(commit: &str) {
    let expected = archive::text(commit, "cluster.contents");
    let sandbox = Sandbox::new("cluster");
    archive::unpack(&archive::file(commit, "cluster.tar.zst"), &sandbox.path(""));
    let _ports = reserve_ports(GUARD_PORT).await;
    for start in ["first", "second"] {
        let launched = [1, 2, 3].map(|node| Broker::launch(command(&sandbox, node)));
        let nodes = launched.map(Launched::ready);
        let cluster = connect(OPEN).await;
        let found = timeout(STUCK_AFTER, async {
            wait_until_whole(&cluster).await;
            abort_open_transaction(&cluster).await;
            describe(&cluster, &sandbox).await.unwrap()
        });
        let found = found.await.expect("the cluster becomes whole and answers");
        assert_eq!(found, expected, "{start} start");

        if start == "second" {
            // A replica that is in sync only in the old metadata drops out before these are
            // acknowledged.
            for partition in ["0", "1", "2"] {
                nodes[0].out_with(
                    &["topic", "produce", "orders", "--partition", partition],
                    "new\n",
                );
            }
        }

        timeout(STUCK_AFTER, wait_until_whole(&cluster))
            .await
            .expect("all replicas are in sync");
        nodes.into_iter().for_each(Broker::kill);
    }
}

/// Waits until no other test uses the thirty ports that end with `guard`.
pub async fn reserve_ports(guard: u16) -> Listener {
    let until = Deadline::after(4 * STUCK_AFTER);
    loop {
        match Env::system()
            .net
            .listen(([127, 0, 0, 1], guard).into())
            .await
        {
            Ok(listener) => return listener,
            Err(error) if error.kind() == ErrorKind::AddrInUse && !until.has_passed() => {
                sleep(PAUSE).await;
            }
            Err(error) => panic!(
                "this test needs the ports {} to {guard}: {error}",
                guard - 29
            ),
        }
    }
}

/// The command that started a node of the release, with settings that keep old data.
fn command(sandbox: &Sandbox, node: u16) -> Command {
    let [open, login, rocketmq] = [0, 1, 2].map(|n| format!("127.0.0.1:{}", 20500 + 10 * node + n));
    let mut command = walser();
    command
        .args(["start", "--data-dir"])
        .arg(sandbox.path(&format!("node{node}")));
    command.arg(format!(
        "--set=listeners=PLAINTEXT://{open},SASL_PLAINTEXT://{login}"
    ));
    command.arg(format!("--set=rocketmq.listeners={rocketmq}"));
    command.args([
        "--set=http.listeners=",
        "--set=sasl.enabled.mechanisms=SCRAM-SHA-256",
    ]);
    command.args([
        "--set=super.users=User:ANONYMOUS",
        "--set=log.retention.ms=-1",
        KEEP_OFFSETS,
    ]);
    if node > 1 {
        command.args(["--join", OPEN]);
    }
    command
}

/// Waits until all nodes are alive, and every partition has a leader and three replicas in sync.
pub async fn wait_until_whole(cluster: &Cluster) {
    loop {
        let topics = cluster.topics().await.unwrap();
        let mut partitions = topics.iter().flat_map(|topic| &topic.partitions);
        let is_in_sync = partitions.all(|it| it.leader.is_some() && it.isr.len() == 3);
        if is_in_sync && cluster.info().brokers.len() == 3 {
            return;
        }
        sleep(PAUSE).await;
    }
}

/// A new producer with the same id aborts the transaction, unless its time limit has done so.
async fn abort_open_transaction(cluster: &Cluster) {
    let request = InitProducerIdRequest {
        transactional_id: Some(OPEN_TRANSACTION.into()),
        transaction_timeout_ms: 60_000,
        ..InitProducerIdRequest::default()
    };
    loop {
        let coordinator = cluster
            .connect_to_coordinator(CoordinatorKind::Transaction, OPEN_TRANSACTION)
            .await;
        let answer = coordinator.unwrap().send(&request).await.unwrap();
        match ErrorCode::from_wire(answer.error_code) {
            ErrorCode::None => return,
            ErrorCode::ConcurrentTransactions => {}
            code => assert!(
                code.is_retriable(),
                "the transaction is not aborted: {code}"
            ),
        }
        cluster.invalidate_coordinator(CoordinatorKind::Transaction, OPEN_TRANSACTION);
        sleep(PAUSE).await;
    }
}

/// Describes records, offsets, the queue, what the user may read, ACLs and quotas.
async fn describe(cluster: &Cluster, sandbox: &Sandbox) -> Result<String, ClientError> {
    let mut text = contents(cluster, &GROUPS).await?;
    writeln!(text, "share group {SHARE_GROUP}").unwrap();
    for queue in Admin::new(cluster).share_offsets(SHARE_GROUP).await? {
        let topic = queue.topic_partition.topic;
        let partition = queue.topic_partition.partition;
        let left = queue.lag;
        writeln!(
            text,
            "  {topic} {partition}: from {}, {left:?} left",
            queue.start_offset
        )
        .unwrap();
    }

    let login = sandbox.write("app.properties", APP_LOGIN);
    for topic in ["jobs", "orders"] {
        let mut command = walser();
        command.args([
            "topic",
            "consume",
            topic,
            "--max=1",
            "-b",
            LOGIN,
            "--command-config",
        ]);
        command.arg(&login);
        writeln!(
            text,
            "app reads {topic}: exit code {}",
            finished(command, "").code
        )
        .unwrap();
    }

    let listings: [(&str, &[&str], &[&str]); 3] = [
        (
            "user",
            &["user", "list", "-b", OPEN],
            &["user", "mechanisms"],
        ),
        (
            "acl",
            &["acl", "list", "-b", OPEN],
            &["effect", "principal", "action", "kind", "name"],
        ),
        (
            "quota",
            &["quota", "list", "-b", OPEN],
            &["user", "client_id", "quota", "per_second"],
        ),
    ];

    for (title, arguments, columns) in listings {
        for row in rows(arguments) {
            let cells: Vec<_> = columns
                .iter()
                .map(|column| row[column].to_string())
                .collect();
            writeln!(text, "{title} {}", cells.join(" ")).unwrap();
        }
    }
    Ok(text)
}

/// The rows that a command lists.
fn rows(arguments: &[&str]) -> Vec<serde_json::Value> {
    let mut command = walser();
    command.args(arguments).args(["-o", "json"]);
    let done = finished(command, "");
    assert_eq!(done.code, 0, "{arguments:?}: {done:?}");
    serde_json::from_str(&done.out).unwrap()
}
