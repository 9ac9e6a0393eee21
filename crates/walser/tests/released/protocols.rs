//! Opens the three folders of a released cluster with the state of MQTT, AMQP, actors, notices and
//! schemas.
//!
//! `protocols.contents` is what the released build served to [`describe_topic`]. That takes
//! messages and a credit, so each copy is described once. The folders remember the addresses of
//! their nodes, so this test needs the ports 20710 to 20739.

use std::fmt::Write as _;
use std::process::Command;

use env::Env;
use env::clock::{sleep, timeout};
use serde_json::Value;

use crate::released::cluster::{PAUSE, STUCK_AFTER, reserve_ports, wait_until_whole};
use crate::released::contents::LAST_REMINDER_NOT_BEFORE_MS;
use crate::released::speak::{Amqp, actor_state, http, mqtt_messages};
use crate::released::{archive, connect};
use crate::support::{Broker, Launched, Sandbox, walser};

/// The ports of node 1. Those of each further node are 10 higher.
const KAFKA: u16 = 20710;
const HTTP: u16 = KAFKA + 1;
const MQTT: u16 = KAFKA + 2;
const AMQP: u16 = KAFKA + 3;
const NATS: u16 = KAFKA + 4;
const GUARD_PORT: u16 = 20739;

/// The version of a cluster whose nodes all run this build.
const VERSION: u64 = 10;

/// Begins the lines that change when the scheduled notice is sent or expires.
const UNTIL_DUE: &str = "until due: ";

const NOTIFY: &str = "/api/v1/notify";
const NOTICE: &str = r#"{"user": "ada", "template": "reminder", "data": {"thing1": "x"}}"#;

/// Describes one copy at its first start, and another one after it has been upgraded and killed.
pub async fn opens(commit: &str) {
    let expected = archive::text(commit, "protocols.contents");
    let _ports = reserve_ports(GUARD_PORT).await;
    for is_restarted in [false, true] {
        let sandbox = Sandbox::new("protocols");
        archive::unpack(
            &archive::file(commit, "protocols.tar.zst"),
            &sandbox.path(""),
        );
        if is_restarted {
            let nodes = start(&sandbox).await;
            timeout(STUCK_AFTER, wait_until_upgraded(&nodes))
                .await
                .expect("the version rises");
        }
        let nodes = start(&sandbox).await;
        let found = describe(&nodes[0]);
        assert_eq!(
            still_true(&found),
            still_true(&expected),
            "restarted: {is_restarted}"
        );
    }
}

/// Starts node 1 while node 2 answers as the released builds do to a message that they do not know.
pub async fn refuses_old_node(commit: &str) {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use wire::messages::envelope::EnvelopeResponse;

    let _ports = reserve_ports(GUARD_PORT).await;
    let [sandbox, untouched] = ["refused", "untouched"].map(Sandbox::new);
    for copy in [&sandbox, &untouched] {
        archive::unpack(&archive::file(commit, "protocols.tar.zst"), &copy.path(""));
    }

    let mut old_node = Env::system()
        .net
        .listen(([127, 0, 0, 1], KAFKA + 10).into())
        .await
        .unwrap();
    let answering = env::spawn(async move {
        let (mut stream, _) = old_node.accept().await.unwrap();
        let mut request = vec![0; stream.read_u32().await.unwrap() as usize];
        stream.read_exact(&mut request).await.unwrap();
        let error_code = wire::ErrorCode::InvalidRequest.number();
        let response = EnvelopeResponse {
            error_code,
            ..EnvelopeResponse::default()
        };
        let frame = wire::frame::encode_response(0, 0, &response).unwrap();
        stream.write_all(&frame.to_bytes().unwrap()).await.unwrap();
    });

    let refusal = crate::support::finished(command(&sandbox, 1), "");
    answering.await.unwrap();
    assert!(refusal.err.contains("Stop all nodes"), "{}", refusal.err);

    let diff = Command::new("diff")
        .arg("-r")
        .args([untouched.path(""), sandbox.path("")])
        .output()
        .unwrap();
    assert!(
        diff.status.success(),
        "{}",
        String::from_utf8_lossy(&diff.stdout)
    );
}

fn still_true(text: &str) -> Vec<&str> {
    let may_be_due = Env::system().clock.wall_ms() >= LAST_REMINDER_NOT_BEFORE_MS;
    text.lines()
        .filter(|line| !(may_be_due && line.contains(UNTIL_DUE)))
        .collect()
}

async fn start(sandbox: &Sandbox) -> [Broker; 3] {
    let nodes = [1, 2, 3]
        .map(|node| Broker::launch(command(sandbox, node)))
        .map(Launched::ready);
    let cluster = connect(&nodes[0].address).await;
    timeout(STUCK_AFTER, wait_until_whole(&cluster))
        .await
        .expect("the cluster becomes whole");
    nodes
}

async fn wait_until_upgraded(nodes: &[Broker]) {
    let version = |node: &Broker| {
        let status = node.run(&["cluster", "status", "-o", "json"]).out;
        serde_json::from_str::<Value>(&status).ok()?["version"].as_u64()
    };
    while !nodes.iter().all(|node| version(node) == Some(VERSION)) {
        sleep(PAUSE).await;
    }
}

/// The command that started a node of the release.
fn command(sandbox: &Sandbox, node: u16) -> Command {
    let address = |port: u16| format!("127.0.0.1:{}", port + 10 * (node - 1));
    let mut command = walser();
    command
        .args(["start", "--data-dir"])
        .arg(sandbox.path(&format!("node{node}")));
    command.arg(format!("--set=listeners=PLAINTEXT://{}", address(KAFKA)));
    for (name, port) in [
        ("http", HTTP),
        ("mqtt", MQTT),
        ("amqp", AMQP),
        ("nats", NATS),
    ] {
        command.arg(format!("--set={name}.listeners={}", address(port)));
    }

    command.args(["--set=rocketmq.listeners=", "--set=log.retention.ms=-1"]);
    command.arg("--set=notify.retention.ms=315360000000");
    if node > 1 {
        command.args(["--join", &format!("127.0.0.1:{KAFKA}")]);
    }
    command
}

fn describe(node: &Broker) -> String {
    let mut text = String::new();
    let mut say = |title: &str, lines: Vec<String>| {
        writeln!(text, "{title}").unwrap();
        lines
            .iter()
            .for_each(|line| writeln!(text, "  {line}").unwrap());
    };
    say(
        "waiting for a session",
        mqtt_messages(MQTT, "away", None, 6),
    );

    let mut retained = mqtt_messages(MQTT, "new", Some("plant/#"), 3);
    retained.sort();
    say("retained", retained);
    let mut channel = Amqp::open(AMQP);
    channel.publish("orders", "paid.late", "routed today");
    for queue in ["billing", "dead letters"] {
        say(
            &format!("queue {queue}"),
            std::iter::from_fn(|| channel.get(queue)).collect(),
        );
    }

    let state = |name| format!("{name} {}", actor_state(NATS, "account.*", name));
    say("actors", ["account.ada", "account.bob"].map(state).into());
    say("notices", notices());
    say("schemas", schemas());
    let decoded = node.out(&[
        "topic",
        "consume",
        "typed",
        "--from=start",
        "--max=1",
        "--decode",
    ]);
    say("decoded", vec![decoded.trim().to_owned()]);
    text
}

fn get(path: &str, token: Option<&str>) -> Value {
    let (status, body) = http(HTTP, &format!("GET {path}"), token, "");
    assert_eq!(status, 200, "{path}: {body}");
    body
}

/// The items of a list, or of the only list in an object.
fn items(page: &Value) -> &[Value] {
    page.as_array()
        .or_else(|| page.as_object()?.values().find_map(Value::as_array))
        .unwrap()
}

fn notices() -> Vec<String> {
    let post = |path: &str, body| {
        http(
            HTTP,
            &format!("POST {NOTIFY}/apps/school/{path}"),
            None,
            body,
        )
    };
    let (_, login) = post("tokens", r#"{"user": "ada"}"#);
    let inbox = get(&format!("{NOTIFY}/me/inbox"), login["token"].as_str());
    let oldest = items(&inbox).last().expect("the inbox has a notice");
    let mut lines = vec![format!("{} {}", oldest["title"], oldest["text"])];
    lines.push(format!(
        "{UNTIL_DUE}{} of {} unread",
        inbox["unread"],
        items(&inbox).len()
    ));

    let waiting = get(
        &format!("{NOTIFY}/apps/school/messages?state=waiting"),
        None,
    );
    lines.push(format!("{UNTIL_DUE}{} scheduled", items(&waiting).len()));
    lines.push(format!(
        "{UNTIL_DUE}one credit is left: {:?}",
        [NOTICE; 2].map(|it| post("messages", it).0)
    ));
    lines
}

fn schemas() -> Vec<String> {
    let mut lines = Vec::new();
    for subject in items(&get("/registry/subjects", None)) {
        let subject = subject.as_str().unwrap();
        let path = format!("/registry/subjects/{subject}/versions");
        for version in items(&get(&path, None)) {
            let found = get(&format!("{path}/{version}"), None);
            let schema: String = found["schema"]
                .as_str()
                .unwrap()
                .split_whitespace()
                .collect();
            lines.push(format!("{subject} {version} id {} {schema}", found["id"]));
        }
    }

    lines.sort();
    lines
}
