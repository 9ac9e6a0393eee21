//! Nodes with TLS and authentication: how they start and join, and what a user with few permissions
//! can do.

use std::io::Read;
use std::process::{Command, Stdio};

use crate::operator::fleet::until;
use crate::support::{Broker, Sandbox, finished, walser};

#[test]
fn a_waiting_node_is_recovered_with_its_own_certificate() {
    let sandbox = Sandbox::new("secured");
    let address = |node: u8| format!("127.{}.250.{node}:19092", 16 + std::process::id() % 200);
    let start = |node: u8, more: &[&str]| -> Command {
        let mut command = walser();
        command.args([
            "start",
            "--secure",
            "--listen",
            &address(node),
            "--data-dir",
        ]);
        command.arg(sandbox.path(&node.to_string())).args(more);
        command.args(["--set", "http.listeners=", "--set", "rocketmq.listeners="]);
        command
    };
    let first = Broker::launch(start(1, &[])).ready();
    let mut token = walser();
    token
        .args(["cluster", "token", "--data-dir"])
        .arg(sandbox.path("1"));
    let token = finished(token, "").out;
    Broker::launch(start(2, &["--join", token.trim()]))
        .ready()
        .kill();
    first.kill();

    let waiting = Broker::launch(start(2, &[]));
    let ask = |line: &str| {
        let mut command = walser();
        command
            .args(line.split(' '))
            .args(["-b", &address(2), "--cert"]);
        command.arg(sandbox.path("2/security/node.pem"));
        finished(command, "")
    };
    until("it says whom it waits for", || {
        ask("cluster status").out.contains("Node 1 at")
    });
    let recovered = ask("cluster recover --yes");
    assert_eq!(recovered.code, 0, "{recovered:?}");
    assert_eq!(waiting.ready().stop(), Some(0));
}

#[test]
fn only_insecure_opens_a_secured_directory() {
    let sandbox = Sandbox::new("unsecured");
    let start = |more: &[&str]| {
        let mut command = walser();
        command.args(["start", "--listen", "127.0.0.1:0", "--data-dir"]);
        command.arg(sandbox.path("data")).args(more);
        command.args(["--set", "http.listeners=", "--set", "rocketmq.listeners="]);
        command
    };
    assert_eq!(Broker::spawn(start(&[])).stop(), Some(0));

    for option in ["--secure", "--insecure"] {
        assert_eq!(Broker::spawn(start(&[option])).stop(), Some(0));

        let refused = finished(start(&["--set", "allow.insecure.listeners=true"]), "");
        assert!(
            refused.code == 2 && refused.err.contains("--secure"),
            "{option}: {refused:?}"
        );
    }
}

#[test]
fn a_follower_stores_a_new_admin_password_at_its_start() {
    let sandbox = Sandbox::new("password");
    let start = |node: u8| -> Command {
        let address = format!("127.{}.249.{node}:19092", 16 + std::process::id() % 200);
        let mut command = walser();
        command.args(["start", "--secure", "--listen", &address, "--data-dir"]);
        command.arg(sandbox.path(&node.to_string()));
        command.args(["--set", "http.listeners=", "--set", "rocketmq.listeners="]);
        command
    };
    let _leader = Broker::spawn(start(1));
    let mut token = walser();
    token
        .args(["cluster", "token", "--data-dir"])
        .arg(sandbox.path("1"));

    let mut joining = start(2);
    joining.args(["--join", finished(token, "").out.trim()]);
    joining
        .env("WALSER_ADMIN_PASSWORD", "correct-horse")
        .stderr(Stdio::piped());
    let mut follower = Broker::spawn_as_is(joining);
    let mut stderr = follower.take_stderr().unwrap();

    let mut list = walser();
    list.args([
        "user",
        "list",
        "--user",
        "admin",
        "-b",
        &follower.address,
        "--ca",
    ]);
    list.arg(sandbox.path("1/security/ca.pem"))
        .env("WALSER_PASSWORD", "correct-horse");
    let listed = finished(list, "");
    follower.kill();

    let mut log = String::new();
    stderr.read_to_string(&mut log).unwrap();
    assert!(!log.contains("cannot store the password"), "{log}");
    assert_eq!(listed.code, 0, "{listed:?}");
}

/// Secured nodes that start with `admin.password`.
struct AdminSite {
    sandbox: Sandbox,
    subnet: u8,
}

impl AdminSite {
    fn start(&self, node: u8, password: &str, more: &[&str]) -> Broker {
        let address = format!(
            "127.{}.{}.{node}:19092",
            16 + std::process::id() % 200,
            self.subnet
        );
        let mut command = walser();
        command.args(["start", "--secure", "--listen", &address, "--data-dir"]);
        command.arg(self.sandbox.path(&node.to_string())).args(more);
        command.args(["--set", "http.listeners=", "--set", "rocketmq.listeners="]);
        command.env("WALSER_ADMIN_PASSWORD", password);
        Broker::spawn(command)
    }

    fn restart(&self, broker: Broker, node: u8, password: &str) -> Broker {
        assert_eq!(broker.stop(), Some(0));
        self.start(node, password, &[])
    }

    fn join(&self, node: u8, password: &str) -> Broker {
        let mut token = walser();
        token
            .args(["cluster", "token", "--data-dir"])
            .arg(self.sandbox.path("1"));
        self.start(node, password, &["--join", finished(token, "").out.trim()])
    }

    /// Runs a command as `admin`, and returns whether it succeeded.
    fn run(&self, broker: &Broker, password: &str, line: &str, input: &str) -> bool {
        let mut command = walser();
        command
            .args(line.split(' '))
            .args(["--user", "admin", "-b", &broker.address, "--ca"]);
        command
            .arg(self.sandbox.path("1/security/ca.pem"))
            .env("WALSER_PASSWORD", password);
        finished(command, input).code == 0
    }

    fn accepts(&self, broker: &Broker, password: &str) -> bool {
        self.run(broker, password, "user list", "")
    }
}

#[test]
fn a_restart_does_not_bring_back_a_withdrawn_admin_password() {
    let site = AdminSite {
        sandbox: Sandbox::new("withdrawn-password"),
        subnet: 246,
    };
    let set = "user password admin --password-stdin";
    let node = site.start(1, "leaked", &[]);
    assert!(site.run(&node, "leaked", set, "typed-first\n"));
    assert!(site.run(&node, "typed-first", set, "typed-second\n"));

    let node = site.restart(node, 1, "leaked");
    assert!(!site.accepts(&node, "leaked"));
    assert!(site.accepts(&node, "typed-second"));

    // No node has started with this value while it was the password.
    let node = site.restart(node, 1, "typed-first");
    assert!(site.accepts(&node, "typed-second"));

    // A new value resets the password, and a rollback of the settings does not undo that.
    let node = site.restart(node, 1, "reset");
    let node = site.restart(node, 1, "leaked");
    assert!(site.accepts(&node, "reset"));

    assert!(site.run(&node, "reset", "user create ops", ""));
    assert!(site.run(&node, "reset", "acl allow ops --cluster --action alter", ""));
    assert!(site.run(&node, "reset", "user delete admin", ""));
    assert!(!site.accepts(&node, "reset"));
    let node = site.restart(node, 1, "reset");
    assert!(!site.accepts(&node, "reset"));

    let node = site.restart(node, 1, "unused");
    assert!(site.accepts(&node, "unused"));
}

#[test]
fn only_a_new_value_of_a_node_changes_the_admin_password() {
    let site = AdminSite {
        sandbox: Sandbox::new("rotated-password"),
        subnet: 245,
    };
    let first = site.start(1, "old", &[]);
    let second = site.join(2, "new");

    let first = site.restart(first, 1, "old");
    assert!(site.accepts(&first, "new"));

    // A deliberate return.
    let second = site.restart(second, 2, "old");
    assert!(site.accepts(&second, "old"));

    assert!(site.run(
        &second,
        "old",
        "user password admin --password-stdin",
        "typed\n"
    ));
    let third = site.join(3, "old");
    assert!(site.accepts(&third, "typed"));
}

#[test]
fn a_user_who_may_not_see_settings_creates_and_lists_a_topic() {
    let sandbox = Sandbox::new("ordinary-user");
    let address = format!("127.{}.248.1:19092", 16 + std::process::id() % 200);
    let mut start = walser();
    start
        .args(["start", "--secure", "--listen", &address, "--data-dir"])
        .arg(sandbox.path("data"));
    start.args(["--set", "http.listeners=", "--set", "rocketmq.listeners="]);
    start.env("WALSER_ADMIN_PASSWORD", "correct-horse");
    let _broker = Broker::spawn(start);

    let run = |user: &str, line: &str| {
        let mut command = walser();
        command
            .args(line.split(' '))
            .args(["-b", &address, "--user", user, "--ca"]);
        command
            .arg(sandbox.path("data/security/ca.pem"))
            .env("WALSER_PASSWORD", "correct-horse");
        finished(command, "correct-horse\n")
    };
    let out = |user: &str, line: &str| {
        let done = run(user, line);
        assert_eq!(done.code, 0, "{line}: {done:?}");
        done.out
    };
    out("admin", "user create app --password-stdin");
    out(
        "admin",
        "acl allow app --action create --read --topic orders",
    );

    assert_eq!(
        out("app", "topic create orders -p 1"),
        "created topic orders with 1 partition\n"
    );
    assert!(out("app", "topic list").contains("orders"));

    let listed = run("app", "dlq list");
    assert!(
        listed.code == 0 && listed.err.contains("may not see the settings"),
        "{listed:?}"
    );

    // Without `describe` on the cluster, the command would miss the groups that the user may not
    // see.
    out("admin", "acl allow app --cluster --action describe-configs");
    let refused = run(
        "app",
        "mirror copy-back old --target-server 127.0.0.1:1 --dry-run",
    );
    assert_eq!(refused.code, 4, "{refused:?}");
}

#[test]
fn a_node_warns_of_the_token_of_another_cluster() {
    let sandbox = Sandbox::new("foreign-token");
    let start = |node: u8| -> Command {
        let address = format!("127.{}.247.{node}:19092", 16 + std::process::id() % 200);
        let mut command = walser();
        command.args(["start", "--secure", "--listen", &address, "--data-dir"]);
        command.arg(sandbox.path(&node.to_string()));
        command.args(["--set", "http.listeners=", "--set", "rocketmq.listeners="]);
        command
    };
    for node in [1, 2] {
        assert_eq!(Broker::spawn(start(node)).stop(), Some(0));
    }

    let mut token = walser();
    token
        .args(["cluster", "token", "--data-dir"])
        .arg(sandbox.path("1"));
    let token = finished(token, "").out;
    let log_with_token = |node: u8| {
        let mut command = start(node);
        command
            .args(["--join", token.trim()])
            .stderr(Stdio::piped());
        let mut broker = Broker::spawn_as_is(command);
        let mut stderr = broker.take_stderr().unwrap();
        broker.kill();

        let mut log = String::new();
        stderr.read_to_string(&mut log).unwrap();
        log
    };

    let foreign = log_with_token(2);
    assert!(foreign.contains("the join token is ignored"), "{foreign}");
    let own = log_with_token(1);
    assert!(!own.contains("the join token is ignored"), "{own}");
}
