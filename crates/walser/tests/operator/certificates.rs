//! Leaked secrets are replaced while the cluster runs: its authority, a node's certificate and a
//! client's certificate.

use std::io::Write;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};

use serde_json::Value;

use crate::operator::fleet::until;
use crate::support::{Broker, Launched, Refusal, Sandbox, disk, finished, walser};

/// Nodes whose clients log in with certificates. Commands run in the sandbox, where `1` is the data
/// directory of node 1.
struct Site {
    sandbox: Sandbox,
    net: String,
}

impl Site {
    fn new() -> Site {
        static NUMBER: AtomicU32 = AtomicU32::new(240);
        let number = NUMBER.fetch_add(1, Ordering::Relaxed);
        let net = format!("127.{}.{number}", 16 + std::process::id() % 200);
        Site {
            sandbox: Sandbox::new("certificates"),
            net,
        }
    }

    fn address(&self, node: u8) -> String {
        format!("{}.{node}:19092", self.net)
    }

    fn command(&self, line: &str) -> Command {
        let mut command = walser();
        command
            .args(line.split_whitespace())
            .current_dir(self.sandbox.path(""));
        command.env("WALSER_BOOTSTRAP_SERVER", self.address(1));
        command
    }

    fn launch(&self, node: u8, more: &str) -> Launched {
        let command = self.command(&format!(
            "start --data-dir {node} --set listeners=SSL://{} --set ssl.client.auth=required \
             --set http.listeners= --set rocketmq.listeners= {more}",
            self.address(node)
        ));
        Broker::launch(command).for_long_test()
    }

    /// Three nodes that have joined with a token, and the certificate `admin.pem`.
    fn start_three(&self) -> Vec<Broker> {
        let mut nodes = vec![self.launch(1, "").ready()];
        let join = format!("--join {}", self.out("cluster token --data-dir 1"));
        nodes.extend([2, 3].map(|node| self.launch(node, &join).ready()));
        self.out("cert issue admin admin.pem --data-dir 1");
        nodes
    }

    fn run(&self, line: &str) -> Refusal {
        finished(self.command(line), "")
    }

    #[track_caller]
    fn out(&self, line: &str) -> String {
        let done = self.run(line);
        assert_eq!(done.code, 0, "{line}: {done:?}");
        done.out
    }

    #[track_caller]
    fn refuses(&self, line: &str, reason: &str) {
        let done = self.run(line);
        assert!(
            done.code != 0 && done.err.contains(reason),
            "{line}: {done:?}"
        );
    }

    fn on_all(&self, line: &str) {
        for node in 1..=3 {
            self.out(&format!("{line} --data-dir {node}"));
        }
    }

    fn read(&self, file: &str) -> String {
        String::from_utf8(disk().read(&self.sandbox.path(file), 1 << 20).unwrap()).unwrap()
    }

    fn copy(&self, from: &str, to: &str) {
        self.sandbox.write(to, &self.read(from));
    }

    fn first_certificate(&self, file: &str) -> Value {
        let all: Value =
            serde_json::from_str(&self.out(&format!("cert show {file} -o json"))).unwrap();
        all[0].clone()
    }

    /// The id of the key of a file's first certificate.
    fn key(&self, file: &str) -> String {
        self.first_certificate(file)["key"]
            .as_str()
            .unwrap()
            .to_owned()
    }

    /// Waits for the periodic pass in which a node stores a revocation, and closes the connections
    /// with that key.
    #[track_caller]
    fn until_enforced(&self, node: u8, key: &str) {
        let path = self.sandbox.path(&format!("{node}/security/revoked-keys"));
        until(&format!("node {node} stores the revocation"), || {
            let stored = disk().read(&path, 1 << 20).unwrap_or_default();
            String::from_utf8_lossy(&stored).contains(key)
        });
    }

    /// Whether a node answers the holder of a certificate, as a client or as a node.
    fn admits(&self, node: u8, certificate: &str) -> bool {
        let login = login(certificate);
        self.run(&format!("cert revoked -b {} {login}", self.address(node)))
            .code
            == 0
    }

    /// A producer of the topic `t` that stays connected until its input ends.
    fn producer(&self, certificate: &str) -> Producer {
        let mut command = self.command(&format!("topic produce t {}", login(certificate)));
        Producer(
            command
                .stdin(Stdio::piped())
                .stdout(Stdio::null())
                .spawn()
                .unwrap(),
        )
    }

    fn records(&self, certificate: &str) -> Vec<String> {
        let done = self.run(&format!("topic consume t {}", login(certificate)));
        done.out.lines().map(str::to_owned).collect()
    }
}

fn login(certificate: &str) -> String {
    format!("--ca 1/security/ca.pem --cert {certificate}")
}

struct Producer(Child);

impl Producer {
    /// A producer that has been locked out may have ended.
    fn send(&mut self, record: &str) {
        let _ = writeln!(self.0.stdin.as_mut().unwrap(), "{record}");
    }
}

impl Drop for Producer {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn a_new_authority_locks_out_the_old_one_without_a_restart() {
    let site = Site::new();
    let _nodes = site.start_three();
    site.out(&format!(
        "topic create t --replication-factor 3 {}",
        login("admin.pem")
    ));
    site.copy("3/security/node.pem", "leaked-node.pem");
    let old_token = site.out("cluster token --data-dir 1");
    let mut leaked = site.producer("admin.pem");
    leaked.send("before");
    until("the first record", || {
        site.records("admin.pem") == ["before"]
    });

    site.out("cert authority create new.pem");
    site.refuses("cert authority use new.pem --data-dir 1", "does not trust");
    site.out("cert authority trust new.pem --data-dir 1");
    site.refuses("cert authority use new.pem --data-dir 1", "does not accept");
    site.on_all("cert authority trust new.pem");
    site.refuses(
        "cert authority finish new.pem --data-dir 1",
        "this node does not use",
    );

    site.out("cert authority use new.pem --data-dir 1");
    site.refuses(
        "cert authority finish new.pem --data-dir 1",
        "does not use that CA",
    );
    site.on_all("cert authority use new.pem");
    site.out("cert issue admin new-admin.pem --data-dir 2");
    let mut renewed = site.producer("new-admin.pem");
    leaked.send("during");
    until("both authorities count", || {
        site.records("new-admin.pem") == ["before", "during"]
    });
    assert!(site.admits(2, "leaked-node.pem"));

    site.on_all("cert authority finish new.pem");
    for node in 1..=3 {
        until("the old authority ends", || !site.admits(node, "admin.pem"));
        assert!(!site.admits(node, "leaked-node.pem"), "node {node}");
    }
    leaked.send("stolen");
    renewed.send("after");
    until("the last record", || {
        site.records("new-admin.pem").contains(&"after".to_owned())
    });
    assert_eq!(site.records("new-admin.pem"), ["before", "during", "after"]);

    let joining = format!(
        "start --data-dir 4 --listen {} --join {old_token}",
        site.address(4)
    );
    site.refuses(&joining, "cannot join");
    assert!(
        site.read("2/security/audit.log")
            .contains("ChangeAuthority")
    );
}

#[test]
fn a_revoked_key_is_refused_and_its_connections_end() {
    let site = Site::new();
    let mut nodes = site.start_three();
    let admin = login("admin.pem");
    site.out(&format!("topic create t --replication-factor 3 {admin}"));
    site.out("cert issue admin leaked.pem --data-dir 1");
    site.out("cert issue app app.pem --data-dir 1");
    let mut leaked = site.producer("leaked.pem");
    leaked.send("before");
    until("the first record", || {
        site.records("admin.pem") == ["before"]
    });

    let key = site.key("leaked.pem");
    until("the audit log has the key", || {
        site.read("1/security/audit.log").contains(&key)
    });
    site.refuses(
        &format!("cert revoke {key} {}", login("app.pem")),
        "lacks the permission",
    );
    site.refuses(
        &format!("cert revoke 1/security/ca.pem {admin}"),
        "cannot be revoked",
    );
    let authority = site.first_certificate("1/security/ca.pem");
    let authority_key = authority["key"].as_str().unwrap();
    site.refuses(
        &format!("cert revoke {authority_key} {admin}"),
        "cannot be revoked",
    );
    assert!(site.admits(1, "leaked.pem"));

    site.copy("2/security/node.pem", "leaked-node.pem");
    let node_key = site.key("leaked-node.pem");
    site.out(&format!("cert revoke {} {admin}", key.to_uppercase()));

    for target in ["leaked-node.pem", "leaked.pem"] {
        site.out(&format!("cert revoke {target} {admin}"));
    }
    assert!(
        site.out(&format!("cert revoked {admin}"))
            .contains("CN=walser-node")
    );
    assert_ne!(
        site.key("2/security/node.pem"),
        node_key,
        "node 2 could be locked out"
    );

    nodes.pop().unwrap().stop();
    nodes.push(site.launch(3, "").ready());
    for node in 1..=3 {
        site.until_enforced(node, &node_key);
        until("others still get in", || site.admits(node, "admin.pem"));
        assert!(!site.admits(node, "leaked.pem"), "node {node}");
        assert!(!site.admits(node, "leaked-node.pem"), "node {node}");
    }

    let mut honest = site.producer("admin.pem");
    leaked.send("stolen");
    honest.send("after");
    until("the last record", || {
        site.records("admin.pem").contains(&"after".to_owned())
    });
    assert_eq!(site.records("admin.pem"), ["before", "after"]);

    // Alone, a node waits for its cluster and has not read the metadata.
    drop(nodes);
    let _waiting = site.launch(3, "");
    let status = |certificate| {
        site.run(&format!(
            "cluster status -b {} {}",
            site.address(3),
            login(certificate)
        ))
    };
    until("it says whom it waits for", || {
        status("1/security/node.pem").out.contains("Node 1 at")
    });
    assert!(!status("leaked-node.pem").out.contains("Node 1 at"));

    site.out("cert authority create new.pem");
    site.copy("1/security/node.pem", "old-node.pem");
    for step in ["trust", "use", "finish"] {
        site.on_all(&format!("cert authority {step} new.pem --force"));
    }
    site.out("cert renew --data-dir 1");
    until("it follows the authority", || {
        status("1/security/node.pem").out.contains("Node 1 at")
    });
    // The node polls its files, so it can still be at a step that trusts both authorities.
    until("it refuses the old authority", || {
        !status("old-node.pem").out.contains("Node 1 at")
    });
    assert!(status("1/security/node.pem").out.contains("Node 1 at"));
}

#[test]
fn revoking_tokens_needs_the_permission_and_no_stored_user() {
    let site = Site::new();
    let _node = site.launch(1, "").ready();
    site.out("cert issue admin admin.pem --data-dir 1");
    site.out("cert issue app app.pem --data-dir 1");
    let admin = login("admin.pem");

    site.refuses(
        &format!("user revoke-tokens app {}", login("app.pem")),
        "lacks the permission",
    );
    site.refuses(&format!("user revoke-tokens {admin}"), "required");
    for whose in ["app", "--all"] {
        let out = site.out(&format!("user revoke-tokens {whose} {admin}"));
        assert!(out.contains("revoked 0 delegation tokens"), "{out}");
    }
}

#[cfg(feature = "mirror")]
#[test]
fn a_mirror_copies_revocations_except_those_of_its_own_nodes() {
    let site = Site::new();
    site.out("cert authority create authority.pem");
    let settings = "--set cluster.authority.location=authority.pem --set mirror.sources.dir=.";
    let _clusters = [1, 2]
        .map(|node| site.launch(node, settings))
        .map(Launched::ready);
    let _joined = site
        .launch(3, &format!("{settings} --join {}", site.address(2)))
        .ready();
    site.out("cert issue admin admin.pem --data-dir 1");
    site.out("cert issue admin leaked.pem --data-dir 1");
    site.out("cert issue mirror mirror.pem --data-dir 1");
    let admin = login("admin.pem");
    for action in ["describe", "describe-configs"] {
        site.out(&format!(
            "acl allow mirror --cluster --action {action} {admin}"
        ));
    }

    let source = format!(
        "bootstrap.servers={}\nsecurity.protocol=SSL\nssl.ca.location=1/security/ca.pem\n\
         ssl.certificate.location=mirror.pem\nssl.key.location=mirror.pem\n",
        site.address(1)
    );
    site.sandbox.write("main.properties", &source);
    site.out(&format!(
        "mirror create main --topics t --acls -b {} {admin}",
        site.address(2)
    ));
    assert!(site.admits(2, "leaked.pem"));

    site.out(&format!("cert revoke leaked.pem {admin}"));
    site.until_enforced(2, &site.key("leaked.pem"));
    assert!(!site.admits(2, "leaked.pem"));
    assert!(site.admits(2, "admin.pem"));

    // The directory `3` holds node 2 of the target. It is not the controller, which runs the rounds
    // of the mirror.
    let node_key = site.key("3/security/node.pem");
    site.out(&format!("cert revoke 3/security/node.pem {admin}"));
    let on_target = |line: &str| {
        site.run(&format!("{line} -b {} {admin}", site.address(2)))
            .out
    };
    until("the mirror reports the key", || {
        on_target("mirror status").contains("node 2 uses it")
    });
    assert!(!on_target("cert revoked").contains(&node_key));

    // After a promotion, no round would copy the key.
    let promote = format!("mirror promote main --yes -b {} {admin}", site.address(2));
    let waiting = site.run(&format!("{promote} --wait 5s"));
    assert!(waiting.code != 0, "{waiting:?}");

    site.out("cert renew --data-dir 3");
    site.until_enforced(2, &node_key);
    until("the promotion ends", || {
        on_target("mirror status").contains("promoted")
    });
}

#[test]
fn a_check_counts_the_partitions_that_its_user_may_not_see() {
    let site = Site::new();
    let mut nodes = site.start_three();
    let admin = login("admin.pem");
    site.out(&format!("topic create t --replication-factor 3 {admin}"));
    site.out(&format!(
        "acl allow rollout --cluster --action describe {admin}"
    ));
    site.out("cert issue rollout rollout.pem --data-dir 1");
    let check = format!("cluster check --in-sync {}", login("rollout.pem"));
    site.out(&format!("{check} --wait 30"));

    nodes.pop().unwrap().stop();
    until("the check fails", || {
        site.run(&check).out.contains("Under-replicated partitions")
    });
}

#[test]
fn nodes_with_the_same_authority_file_need_no_token_and_follow_it() {
    let site = Site::new();
    site.out("cert authority create authority.pem");
    let members = [1, 2, 3].map(|node| site.address(node)).join(",");
    let settings = format!(
        "--join {members} --set cluster.authority.location=authority.pem --set ssl.certificate.hosts=lb.example"
    );
    let nodes = [1, 2, 3]
        .map(|node| site.launch(node, &settings))
        .map(Launched::ready);
    site.out("cert issue admin admin.pem --data-dir 3");
    site.out(&format!(
        "topic create t --replication-factor 3 {}",
        login("admin.pem")
    ));
    assert!(
        site.first_certificate("2/security/node.pem")["hosts"]
            .to_string()
            .contains("lb.example")
    );
    assert!(
        !site
            .sandbox
            .names("2/security")
            .contains(&"ca-key.pem".to_owned())
    );

    site.out("cert renew --host added.example --data-dir 2");
    site.out("cert authority create new.pem");
    site.refuses(
        "cert authority trust new.pem --data-dir 1",
        "cluster.authority.location",
    );
    site.copy("new.pem", "authority.pem");
    site.out("cert issue admin new-admin.pem --data-dir 3");
    for node in 1..=3 {
        until("the new authority counts", || {
            site.admits(node, "new-admin.pem")
        });
        assert!(!site.admits(node, "admin.pem"), "node {node}");
    }

    let renewed = site.first_certificate("2/security/node.pem");
    assert!(
        renewed["hosts"].to_string().contains("added.example"),
        "{renewed}"
    );

    drop(nodes);
    let without_setting = format!("start --data-dir 1 --listen {} --secure", site.address(1));
    site.refuses(&without_setting, "set cluster.authority.location again");

    site.copy("admin.pem", "no-authority.pem");
    let start = format!("start --data-dir 4 --listen {} --secure", site.address(4));
    site.refuses(
        &format!("{start} --set cluster.authority.location=no-authority.pem"),
        "no self-signed CA",
    );
}
