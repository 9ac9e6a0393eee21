//! The end of a user and of a password, the last administrator, and the keys of a removed node.

use std::io::{Read, Write};
use std::process::Command;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;

use crate::operator::fleet::until;
use crate::support::{Broker, Refusal, Sandbox, disk, finished, walser};

const PASSWORD: &str = "correct-horse";

/// Nodes with passwords on port 19092, certificates on 19093, HTTP on 19094, and RabbitMQ's
/// management API on 19095. Commands run in the sandbox, where `1` is the data directory of node 1.
struct Site {
    sandbox: Sandbox,
    net: String,
}

impl Site {
    fn new(subnet: u8) -> Site {
        let net = format!("127.{}.{subnet}", 16 + std::process::id() % 200);
        Site {
            sandbox: Sandbox::new("users"),
            net,
        }
    }

    fn command(&self, line: &str) -> Command {
        let mut command = walser();
        command
            .args(line.split_whitespace())
            .current_dir(self.sandbox.path(""));
        command
    }

    fn start_command(&self, node: u8, more: &str) -> Command {
        let host = format!("{}.{node}", self.net);
        self.command(&format!(
            "start --data-dir {node} --set listeners=SASL_SSL://{host}:19092,SSL://{host}:19093 \
             --set ssl.client.auth=required --set admin.password={PASSWORD} \
             --set http.listeners={host}:19094 --set amqp.management.listeners={host}:19095 \
             --set rocketmq.listeners= {more}"
        ))
    }

    fn start(&self, node: u8, more: &str) -> Broker {
        Broker::launch(self.start_command(node, more))
            .for_long_test()
            .ready()
    }

    /// Starts node 1. The management API demands TLS if all of Kafka's listeners do.
    fn start_with_plain_management(&self) -> Broker {
        let host = format!("{}.1", self.net);
        let listeners = format!("SASL_SSL://{host}:19092,SASL_PLAINTEXT://{host}:19096");
        self.start(1, &format!("--set listeners={listeners}"))
    }

    /// Runs a command as `user`, with `input` on its standard input.
    fn run_as(&self, user: &str, line: &str, input: &str) -> Refusal {
        let login = format!(
            "-b {}.1:19092 --ca 1/security/ca.pem --user {user}",
            self.net
        );
        let mut command = self.command(&format!("{line} {login}"));
        command.env("WALSER_PASSWORD", PASSWORD);
        finished(command, input)
    }

    #[track_caller]
    fn as_admin(&self, line: &str) -> String {
        let done = self.run_as("admin", line, &format!("{PASSWORD}\n"));
        assert_eq!(done.code, 0, "{line}: {done:?}");
        done.out
    }

    #[track_caller]
    fn local(&self, line: &str) -> String {
        let done = finished(self.command(line), "");
        assert_eq!(done.code, 0, "{line}: {done:?}");
        done.out
    }

    /// The changes in the audit log of node 1, which has stopped.
    fn audited_changes(&self) -> Vec<Value> {
        let path = self.sandbox.path("1/security/audit.log");
        let log = String::from_utf8(disk().read(&path, 1 << 20).unwrap()).unwrap();
        let entries = log
            .lines()
            .map(|line| serde_json::from_str::<Value>(line).unwrap());
        entries.filter(|entry| entry["event"] == "change").collect()
    }

    fn admits(&self, certificate: &str) -> bool {
        let login = format!(
            "-b {}.1:19093 --ca 1/security/ca.pem --cert {certificate}",
            self.net
        );
        finished(self.command(&format!("topic list {login}")), "").code == 0
    }

    fn has(&self, file: &str) -> bool {
        disk().exists(&self.sandbox.path(file))
    }

    /// Sends a request such as `GET /api/users`, and returns the status and the body.
    fn http(&self, request: &str, authorization: &str, body: &str) -> (u16, Value) {
        let port = if request.contains("/api/v1/") {
            19094
        } else {
            19095
        };
        let mut stream = std::net::TcpStream::connect(format!("{}.1:{port}", self.net)).unwrap();
        let text = format!(
            "{request} HTTP/1.0\r\nhost: localhost\r\nauthorization: {authorization}\r\n\
             content-type: application/json\r\ncontent-length: {}\r\n\r\n{body}",
            body.len()
        );
        stream.write_all(text.as_bytes()).unwrap();

        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();
        let (head, body) = response.split_once("\r\n\r\n").unwrap();
        let status = head.split(' ').nth(1).unwrap().parse().unwrap();
        (status, serde_json::from_str(body).unwrap_or_default())
    }
}

fn basic(user: &str, password: &str) -> String {
    format!("Basic {}", STANDARD.encode(format!("{user}:{password}")))
}

#[test]
fn a_new_user_gets_nothing_of_a_deleted_one() {
    let site = Site::new(230);
    let node = site.start(1, "");
    site.local("cert issue app old.pem --data-dir 1");
    site.as_admin("acl allow app --read --topic orders");
    site.as_admin("quota set app --produce 1MB/s");
    assert!(site.admits("old.pem"));

    let preview = site.run_as("admin", "user delete app --dry-run", "");
    assert!(
        preview.err.contains("allow User:app read on topic orders"),
        "{preview:?}"
    );
    let preview = site.as_admin("user delete app --dry-run -o json");
    assert!(
        preview.contains("allow User:app read on topic orders"),
        "{preview}"
    );
    site.as_admin("user delete app");
    assert!(!site.admits("old.pem"));
    assert_eq!(site.run_as("admin", "user delete app", "").code, 5);

    assert_eq!(node.stop(), Some(0));
    let _node = site.start(1, "");
    site.local("cert issue app new.pem --data-dir 1");
    assert!(!site.admits("new.pem"), "nobody has created the next user");

    site.as_admin("user create app --password-stdin");
    assert!(site.admits("new.pem") && !site.admits("old.pem"));
    assert!(!site.as_admin("acl list").contains("app"));
    assert!(!site.as_admin("quota list").contains("app"));
}

#[test]
fn the_last_administrator_stays() {
    let site = Site::new(231);
    let _node = site.start_with_plain_management();
    let admin = basic("admin", PASSWORD);
    let reason = "'admin' is the last administrator";

    for line in ["user delete admin --dry-run", "user delete admin"] {
        let refused = site.run_as("admin", line, "");
        assert!(
            refused.code != 0 && refused.err.contains(reason),
            "{line}: {refused:?}"
        );
    }
    let (_, remains) = site.http("GET /api/v1/users/admin/remains", &admin, "");
    assert!(remains["refusal"].to_string().contains(reason), "{remains}");
    for request in ["DELETE /api/v1/users/admin", "DELETE /api/users/admin"] {
        let (status, body) = site.http(request, &admin, "");
        assert!(
            status == 400 && body.to_string().contains(reason),
            "{request}: {status} {body}"
        );
    }

    site.as_admin("user create ops --password-stdin");
    site.as_admin("acl allow ops --cluster --action alter");
    site.as_admin("user delete admin");
    let refused = site.run_as("ops", "acl remove ops", "");
    assert!(
        refused.err.contains("'ops' is the last administrator"),
        "{refused:?}"
    );
    let (status, body) = site.http(
        "PUT /api/users/ops",
        &basic("ops", PASSWORD),
        r#"{"tags":""}"#,
    );
    assert_eq!(
        site.run_as("ops", "user create next", "").code,
        0,
        "after {status} {body}"
    );
}

#[test]
fn a_notification_token_ends_with_the_login_that_made_it() {
    let site = Site::new(232);
    let _node = site.start(1, "");
    let admin = basic("admin", PASSWORD);
    let template = r#"{"title": "Soon", "fields": [{"name": "thing1", "label": "Course"}]}"#;
    let (status, _) = site.http(
        "PUT /api/v1/notify/apps/school/templates/soon",
        &admin,
        template,
    );
    assert!(status < 300);
    site.as_admin("user create server --password-stdin");
    site.as_admin("acl allow server --read --write --notify school");

    let token_from = |login: &str| {
        let (_, made) = site.http(
            "POST /api/v1/notify/apps/school/tokens",
            login,
            r#"{"user":"ada"}"#,
        );
        format!("Bearer {}", made["token"].as_str().unwrap())
    };
    let works = |token: &str| site.http("GET /api/v1/notify/me", token, "").0 == 200;
    let set_by_command = |options: &str, password: &str| {
        let line = format!("user password server --password-stdin {options}");
        assert_eq!(site.run_as("admin", &line, password).code, 0);
    };
    let set_by_http = |body| assert!(site.http("PUT /api/v1/users/server", &admin, body).0 < 300);
    let of_admin = token_from(&admin);

    let token = token_from(&basic("server", PASSWORD));
    set_by_command("", PASSWORD);
    set_by_command("--keep-connections", "second");
    set_by_http(r#"{"password": "second"}"#);
    set_by_http(r#"{"password": "third", "disconnect": false}"#);
    assert!(works(&token), "the same password, or a planned rotation");
    set_by_command("", "fourth");
    assert!(!works(&token), "a new password by command");

    let token = token_from(&basic("server", "fourth"));
    set_by_http(r#"{"password": "fifth"}"#);
    assert!(!works(&token), "a new password over HTTP");

    let token = token_from(&basic("server", "fifth"));
    site.as_admin("user delete server");
    site.as_admin("user create server --password-stdin");
    assert!(!works(&token) && works(&of_admin));
}

#[test]
fn a_removed_node_loses_its_keys() {
    let site = Site::new(233);
    let _first = site.start(1, "");
    let join = format!("--join {}", site.local("cluster token --data-dir 1"));
    let second = site.start(2, &join);

    let pem = disk()
        .read(&site.sandbox.path("2/security/node.pem"), 1 << 20)
        .unwrap();
    site.sandbox
        .write("copied.pem", &String::from_utf8(pem).unwrap());
    assert!(site.admits("copied.pem"));

    site.as_admin("cluster remove 2");
    assert_eq!(second.ended(), Some(0));
    assert!(!site.has("2/security/node.pem") && !site.has("2/security/ca-key.pem"));
    until("the cluster refuses the node's key", || {
        !site.admits("copied.pem")
    });

    let refused = finished(site.start_command(2, ""), "");
    assert!(
        refused.code != 0 && refused.err.contains("walser cluster token"),
        "{refused:?}"
    );
    let second = site.start(2, &join);
    assert_eq!(second.stop(), Some(0));
    assert!(site.has("2/security/ca-key.pem") && !site.has("2/security/removed"));
}

#[test]
fn a_deletion_releases_no_denied_message_and_opens_no_resource() {
    let site = Site::new(235);
    let _node = site.start(1, "--set allow.everyone.if.no.acl.found=true");
    site.as_admin("topic create later -p 1 --config delivery.delay=true");
    let send_later = |user: &str, value: &str| {
        site.as_admin(&format!("user create {user} --password-stdin"));
        site.as_admin(&format!("acl allow {user} --write --topic later"));
        let sent = site.run_as(
            user,
            "topic produce later --header walser-deliver-after=6000",
            value,
        );
        assert_eq!(sent.code, 0, "{sent:?}");
    };

    send_later("ann", "denied afterwards\n");
    site.as_admin("user delete ann");
    site.as_admin("acl deny ann --write --topic later");
    send_later("eve", "denied\n");
    site.as_admin("acl deny eve --write --topic later");
    site.as_admin("user delete eve");
    assert!(
        site.run_as("admin", "acl test eve write later", "")
            .out
            .contains("deleted")
    );
    send_later("eve", "of the next user\n");
    until("the second one is due", || {
        site.as_admin("topic consume later").contains("next user")
    });
    assert!(!site.as_admin("topic consume later").contains("denied"));

    site.as_admin("acl allow hr --write --topic payroll");
    site.as_admin("user delete hr");
    assert_eq!(
        site.run_as("admin", "acl test eve write payroll", "").code,
        4
    );

    let password = r#"{"password": "correct-horse"}"#;
    let admin = basic("admin", PASSWORD);
    assert_eq!(
        site.http("PUT /api/v1/users/hr%20(deleted)", &admin, password)
            .0,
        400
    );
}

#[test]
fn the_audit_log_has_old_and_new_values_but_no_secret() {
    let site = Site::new(236);
    let node = site.start(1, "");
    site.as_admin("topic create orders --partitions 2 -r 1 --config retention.ms=1111111");
    site.as_admin("config set --topic orders retention.ms=2222222");
    site.as_admin("config set --topic orders retention.ms=9999999 --dry-run");
    let admin = basic("admin", PASSWORD);
    for change in [r#""retention.ms":"3333333""#, r#""pasword":"hunter2""#] {
        let body = format!(r#"{{"changes":{{{change}}}}}"#);
        site.http("PATCH /api/v1/topics/orders/settings", &admin, &body);
    }
    site.as_admin("cluster rebalance --pause");
    site.as_admin("config set --broker 1 log.retention.ms=4444444");
    site.run_as(
        "admin",
        "config set remote.storage.endpoint=http://me:hunter2@127.0.0.1:1",
        "",
    );
    site.as_admin("topic delete orders --yes");
    assert_eq!(node.stop(), Some(0));

    let log = disk()
        .read(&site.sandbox.path("1/security/audit.log"), 1 << 20)
        .unwrap();
    let log = String::from_utf8(log).unwrap();
    for change in [
        r#"{"name":"partitions","old":null,"new":"2"}"#,
        r#"{"name":"retention.ms","old":"1111111","new":"2222222"}"#,
        r#"{"name":"retention.ms","old":"2222222","new":"3333333"}"#,
        r#"{"name":"partitions","old":"2","new":null}"#,
        r#"{"name":"replication.factor","old":null,"new":"1"}"#,
        r#"{"name":"paused","old":"false","new":"true"}"#,
        r#""subject":"node 1""#,
    ] {
        assert_eq!(log.matches(change).count(), 1, "{change} in {log}");
    }
    assert!(
        !log.contains("9999999") && !log.contains("hunter2"),
        "{log}"
    );
    assert!(!log.contains("Envelope"), "{log}");
}

/// Asserts that exactly one audit entry has this value change, and that it has succeeded under the
/// name `what`. An empty text stands for a value that is not set.
#[track_caller]
fn assert_audited(entries: &[Value], [what, name, old, new]: [&str; 4]) {
    let [old, new] = [old, new].map(|value| (!value.is_empty()).then_some(value));
    let change = serde_json::json!({"name": name, "old": old, "new": new});
    let has_change = |entry: &&Value| {
        entry["changes"]
            .as_array()
            .is_some_and(|all| all.contains(&change))
    };
    let found = Vec::from_iter(entries.iter().filter(has_change));
    assert_eq!(found.len(), 1, "{change} in {entries:#?}");
    assert_eq!(found[0]["what"], what);
    assert_eq!(found[0]["principal"], "User:admin");
    assert_eq!(found[0]["result"], "done");
}

#[test]
fn each_way_in_writes_the_same_audit_entry() {
    let site = Site::new(237);
    let node = site.start_with_plain_management();
    let admin = basic("admin", PASSWORD);
    let over_http = |request: &str, body: &str| {
        let (status, response) = site.http(request, &admin, body);
        assert!((200..300).contains(&status), "{request}: {response}");
    };
    site.as_admin("topic create orders --partitions 1 -r 1");
    let produced = site.run_as("admin", "topic produce orders", "a\nb\nc\nd\ne\n");
    assert_eq!(produced.code, 0, "{produced:?}");

    site.as_admin("topic trim orders --before 1 --yes");
    over_http("POST /api/v1/topics/orders/trim", r#"{"before":2}"#);
    site.as_admin("group seek one orders --to 3 --yes");
    site.as_admin("group seek two orders --to 4 --yes");
    over_http("POST /api/v1/groups/two/reset", r#"{"to":"end"}"#);
    site.as_admin("group delete one --yes");
    over_http("DELETE /api/v1/groups/two", "");

    site.as_admin("user create app --password-stdin");
    over_http("PUT /api/v1/users/app", r#"{"password":"hunter2"}"#);
    site.as_admin("quota set app --produce 1000");
    site.as_admin("quota set app --produce 2000");
    site.as_admin("acl allow app --read --topic orders");
    site.as_admin("user delete app --yes");

    site.as_admin("amqp policy set limits ^a$ max-length=1 --yes");
    over_http(
        "PUT /api/policies/%2F/limits",
        r#"{"pattern":"^b$","definition":{"max-length":1}}"#,
    );
    over_http("PUT /api/vhost-limits/%2F/max-queues", r#"{"value":7}"#);
    assert_eq!(node.stop(), Some(0));

    let entries = site.audited_changes();
    let acl = "allow User:app read on topic orders";
    for expected in [
        ["DeleteRecords", "start of orders-0", "0", "1"],
        ["DeleteRecords", "start of orders-0", "1", "2"],
        ["ResetOffsets", "offset of orders-0", "4", "5"],
        ["DeleteGroups", "offset of orders-0", "3", ""],
        ["DeleteGroups", "offset of orders-0", "5", ""],
        ["ChangePolicy", "SCRAM-SHA-256", "[hidden]", "[hidden]"],
        ["ChangePolicy", "SCRAM-SHA-256", "[hidden]", ""],
        ["ChangePolicy", "producer_byte_rate", "1000", "2000"],
        ["ChangePolicy", "acl", "", acl],
        ["ChangePolicy", "acl", acl, ""],
        ["SetPolicy", "pattern", "^a$", "^b$"],
        ["SetParameter", "max-queues", "", "7"],
    ] {
        assert_audited(&entries, expected);
    }
    for what in ["DeleteRecords", "DeleteGroups"] {
        let count = entries.iter().filter(|entry| entry["what"] == what).count();
        assert_eq!(count, 2, "{what} in {entries:#?}");
    }
    assert!(!format!("{entries:?}").contains("hunter2"));
}

#[test]
fn a_repeated_trim_asks_the_leader_again() {
    let site = Site::new(234);
    let node = site.start(1, "");
    site.as_admin("topic create orders --partitions 1 -r 1");
    site.run_as("admin", "topic produce orders", "a\nb\nc\n");
    for _ in 0..2 {
        site.as_admin("topic trim orders --before 2 --yes");
    }
    assert_eq!(node.stop(), Some(0));

    // Only the leader knows whether its followers have the first trim.
    let entries = site.audited_changes();
    assert_audited(&entries, ["DeleteRecords", "start of orders-0", "2", "2"]);
}

#[test]
fn each_way_in_demands_the_same_permission() {
    let site = Site::new(238);
    let node = site.start(1, "");
    site.as_admin("topic create orders --partitions 1 -r 1");
    site.run_as("admin", "topic produce orders", "a\nb\nc\n");
    site.as_admin("group seek one orders --to start --yes");
    site.as_admin("group seek two orders --to start --yes");
    site.as_admin("user create app --password-stdin");
    site.as_admin("acl allow app --action describe,describe-configs --cluster --topic * --group *");

    let app = basic("app", PASSWORD);
    for (permission, command, request, body) in [
        (
            "delete --topic orders",
            "topic trim orders --before 1 --yes",
            "POST /api/v1/topics/orders/trim",
            r#"{"before":2}"#,
        ),
        (
            "delete --group *",
            "group delete one --yes",
            "DELETE /api/v1/groups/two",
            "",
        ),
        (
            "alter --cluster",
            "user create kim",
            "PUT /api/v1/users/lee",
            r#"{"password":"hunter2"}"#,
        ),
    ] {
        let denied = site.run_as("app", command, "");
        assert_eq!(denied.code, 4, "{command}: {denied:?}");
        assert_eq!(site.http(request, &app, body).0, 403, "{request}");

        site.as_admin(&format!("acl allow app --action {permission}"));
        let allowed = site.run_as("app", command, "");
        assert_eq!(allowed.code, 0, "{command}: {allowed:?}");
        let (status, response) = site.http(request, &app, body);
        assert!((200..300).contains(&status), "{request}: {response}");
    }

    // Altering the cluster does not include its quotas, and a dry run needs the permission too.
    for command in [
        "quota set app --produce 1000",
        "quota set app --produce 1000 --dry-run",
    ] {
        assert_eq!(site.run_as("app", command, "").code, 4, "{command}");
    }
    assert_eq!(node.stop(), Some(0));
}

#[test]
fn a_dry_run_changes_nothing_and_is_not_audited() {
    let site = Site::new(239);
    let node = site.start(1, "");
    site.as_admin("user create app --password-stdin");
    site.as_admin("acl allow app --read --topic orders");
    site.as_admin("acl allow app --action describe --cluster");
    site.as_admin("quota set app --produce 1000 --consume 1000");
    let listings = || ["user list", "acl list", "quota list"].map(|line| site.as_admin(line));
    let before = listings();

    for (command, expected) in [
        ("acl allow ghost --write --topic orders", "would add"),
        (
            "acl deny ghost --write --topic orders -o json",
            "User:ghost",
        ),
        ("acl remove app", "would remove"),
        ("quota set app --produce 77777", "77777"),
        ("user create ghost", "would create user 'ghost'"),
        ("user password app", "end the connections"),
        ("user revoke-tokens app", "would revoke 0"),
    ] {
        let done = site.run_as("admin", &format!("{command} --dry-run"), "");
        assert_eq!(done.code, 0, "{command}: {done:?}");
        assert!(done.out.contains(expected), "{command}: {done:?}");
        assert!(
            done.err.contains("nothing was changed"),
            "{command}: {done:?}"
        );
    }
    let remaining = site.as_admin("quota set app --produce none --dry-run");
    assert!(
        remaining.contains("consumer_byte_rate") && !remaining.contains("producer"),
        "{remaining}"
    );
    for invalid in [
        "acl allow ghost --read --topic orders --host nowhere",
        "quota set app --connections 5",
        "user create app",
    ] {
        let done = site.run_as("admin", &format!("{invalid} --dry-run"), "");
        assert_ne!(done.code, 0, "{invalid}: {done:?}");
    }
    for denied in [
        "acl allow app --write --topic orders",
        "acl remove app",
        "user create ghost",
    ] {
        let done = site.run_as("app", &format!("{denied} --dry-run"), "");
        assert_eq!(done.code, 4, "{denied}: {done:?}");
    }

    assert_eq!(listings(), before);
    assert_eq!(site.run_as("app", "topic list", "").code, 0);
    assert_eq!(node.stop(), Some(0));
    let entries = format!("{:?}", site.audited_changes());
    for trace in ["ghost", "77777", "remove", "end the logins"] {
        assert!(!entries.contains(trace), "{trace} in {entries}");
    }
}
