//! Nodes that keep their addresses and folders over restarts, and what an operator does to them.
//!
//! Each fleet has loopback addresses of its own, so that no other test's broker answers at one of
//! them.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use serde_json::Value;

use crate::support::{Broker, Launched, Refusal, Sandbox, disk, finished, walser, without_umask};

const PORT: u16 = 19_092;
pub const HTTP_PORT: u16 = 19_644;

/// What does not happen within this time never will.
const PATIENCE: Duration = Duration::from_secs(45);

/// Waits until `done`.
#[track_caller]
pub fn until(what: &str, mut done: impl FnMut() -> bool) {
    let clock = env::Env::system().clock;
    while !done() {
        assert!(clock.monotonic() < PATIENCE, "never: {what}");
        env::thread::pause(Duration::from_millis(100));
    }
}

pub struct Fleet {
    running: BTreeMap<i32, Broker>,
    waiting: BTreeMap<i32, Launched>,
    /// The first three parts of its addresses.
    net: String,
    /// The join list of every node.
    pub join: Vec<i32>,
    /// Whether a node is told its id.
    pub sets_ids: bool,
    pub settings: Vec<&'static str>,
    /// Whether the metadata is on a disk of its own.
    pub has_metadata_apart: bool,
    /// Whether the nodes start with `--removal-marker`.
    pub marks_removals: bool,
    /// Whether the nodes run under the umask 000.
    pub lacks_umask: bool,
    sandbox: Sandbox,
}

impl Fleet {
    /// No node runs yet.
    pub fn joining(join: &[i32]) -> Fleet {
        static NUMBER: AtomicU32 = AtomicU32::new(0);
        Fleet {
            running: BTreeMap::new(),
            waiting: BTreeMap::new(),
            net: format!(
                "127.{}.{}",
                16 + std::process::id() % 200,
                NUMBER.fetch_add(1, Ordering::Relaxed)
            ),
            join: join.to_vec(),
            sets_ids: true,
            settings: Vec::new(),
            has_metadata_apart: false,
            marks_removals: false,
            lacks_umask: false,
            sandbox: Sandbox::new("fleet"),
        }
    }

    /// A cluster whose nodes all have the same join list.
    pub fn of(count: i32, settings: &[&'static str]) -> Fleet {
        let nodes: Vec<i32> = (1..=count).collect();
        let mut fleet = Fleet {
            settings: settings.to_vec(),
            ..Fleet::joining(&nodes)
        };
        fleet.start(&nodes);
        let voters = if count >= 5 {
            5
        } else if count >= 3 {
            3
        } else {
            1
        };
        until("all vote", || fleet.voters(1).len() == voters);
        fleet
    }

    pub fn address(&self, node: i32) -> String {
        format!("{}.{node}:{PORT}", self.net)
    }

    pub fn folder(&self, node: i32) -> PathBuf {
        self.sandbox.path(&node.to_string())
    }

    /// What a node keeps on its machine, outside its data directory.
    fn state_folder(&self, node: i32) -> PathBuf {
        self.sandbox.path(&format!("state-{node}"))
    }

    fn command(&self, node: i32) -> Command {
        let mut command = walser();
        command
            .arg("start")
            .arg("--data-dir")
            .arg(self.folder(node));
        command.env("XDG_STATE_HOME", self.state_folder(node));
        let join: Vec<String> = self
            .join
            .iter()
            .map(|member| self.address(*member))
            .collect();
        command.args(
            ["--join".to_owned(), join.join(",")]
                .iter()
                .filter(|_| !join.is_empty()),
        );

        let own = [
            format!("listeners=PLAINTEXT://{}", self.address(node)),
            format!("http.listeners={}.{node}:{HTTP_PORT}", self.net),
            "rocketmq.listeners=".to_owned(),
            // Otherwise no replica moves on a machine whose disk is nearly full.
            "balance.disk.max.percent=100".to_owned(),
        ];
        if self.has_metadata_apart {
            let dir = self.sandbox.path(&format!("metadata-{node}"));
            command.args(["--set", &format!("metadata.log.dir={}", dir.display())]);
        }

        if self.marks_removals {
            command
                .arg("--removal-marker")
                .arg(self.sandbox.path(&format!("removed-{node}")));
        }

        let id = self.sets_ids.then(|| format!("node.id={node}"));
        for setting in own
            .iter()
            .chain(&id)
            .map(String::as_str)
            .chain(self.settings.iter().copied())
        {
            command.args(["--set", setting]);
        }
        if self.lacks_umask {
            without_umask(&command)
        } else {
            command
        }
    }

    /// Starts nodes without waiting for them.
    pub fn launch(&mut self, nodes: &[i32]) {
        for &node in nodes {
            self.waiting
                .insert(node, Broker::launch(self.command(node)).for_long_test());
        }
    }

    /// Starts nodes, and waits until they and those launched before are ready.
    pub fn start(&mut self, nodes: &[i32]) {
        self.launch(nodes);
        let ready = std::mem::take(&mut self.waiting)
            .into_iter()
            .map(|(node, it)| (node, it.ready()));
        self.running.extend(ready);
    }

    /// Starts a node and waits until it is ready, while those launched before go on waiting.
    pub fn start_beside_waiting(&mut self, node: i32) {
        let ready = Broker::launch(self.command(node)).for_long_test().ready();
        self.running.insert(node, ready);
    }

    /// Runs a node that has to end by itself.
    pub fn refused(&self, node: i32) -> Refusal {
        let mut command = self.command(node);
        command.stdin(Stdio::null());
        finished(command, "")
    }

    pub fn stop(&mut self, node: i32) {
        let code = match self.running.remove(&node) {
            Some(broker) => broker.stop(),
            None => self.waiting.remove(&node).unwrap().stop(),
        };
        assert_eq!(code, Some(0), "node {node} on SIGTERM");
    }

    /// Kills nodes at the same moment: none hears of the end of another.
    pub fn kill(&mut self, nodes: &[i32]) {
        nodes
            .iter()
            .for_each(|node| self.running[node].send(rustix::process::Signal::STOP));
        nodes
            .iter()
            .for_each(|node| self.running.remove(node).unwrap().kill());
    }

    /// Does something while a node's process stands still.
    pub fn freeze(&self, node: i32, meanwhile: impl FnOnce(&Fleet)) {
        self.running[&node].send(rustix::process::Signal::STOP);
        meanwhile(self);
        self.running[&node].send(rustix::process::Signal::CONT);
    }

    /// Waits until a node ends by itself.
    pub fn ended(&mut self, node: i32) -> Option<i32> {
        self.running.remove(&node).unwrap().ended()
    }

    pub fn wipe(&self, node: i32) {
        self.wipe_data(node);
        let _ = disk().remove_dir_all(&self.state_folder(node));
    }

    /// Empties a node's data directory, and leaves the rest of its machine.
    pub fn wipe_data(&self, node: i32) {
        disk().remove_dir_all(&self.folder(node)).unwrap();
    }

    /// Copies a node's folder.
    pub fn back_up(&self, node: i32) {
        copy(
            self.folder(node),
            self.sandbox.path(&format!("backup-{node}")),
        );
    }

    /// Puts the copy in the place of the folder.
    pub fn restore(&self, node: i32) {
        disk()
            .rename(
                &self.incarnation_file(node),
                &self.sandbox.path("incarnation"),
            )
            .unwrap();
        self.wipe(node);
        copy(
            self.sandbox.path(&format!("backup-{node}")),
            self.folder(node),
        );
    }

    /// Restores the folder so that files keep their identity, as after the rollback of a disk's
    /// snapshot.
    pub fn restore_in_place(&self, node: i32) {
        self.restore(node);
        let file = self.incarnation_file(node);
        // `restore` has moved the original file here.
        let original = self.sandbox.path("incarnation");
        copy(file.clone(), original.clone());
        disk().rename(&original, &file).unwrap();
    }

    fn incarnation_file(&self, node: i32) -> PathBuf {
        self.folder(node).join("__cluster_metadata/incarnation")
    }

    /// Restores a folder that does not hold the metadata.
    pub fn restore_records(&self, node: i32) {
        self.wipe(node);
        copy(
            self.sandbox.path(&format!("backup-{node}")),
            self.folder(node),
        );
    }

    /// Restores the records and keeps the metadata, so that nothing shows the folder to be old.
    pub fn restore_unnoticed(&self, node: i32) {
        let metadata = self.folder(node).join("__cluster_metadata");
        let kept = self.sandbox.path("metadata");
        disk().rename(&metadata, &kept).unwrap();
        self.restore_records(node);
        disk().remove_dir_all(&metadata).unwrap();
        disk().rename(&kept, &metadata).unwrap();
    }

    /// The names in a node's folder.
    pub fn names(&self, node: i32) -> Vec<String> {
        self.sandbox.names(&node.to_string())
    }

    /// What `walser dump` prints of the records that a node has set aside.
    pub fn set_aside(&self, node: i32) -> String {
        let mut text = String::new();
        for name in self
            .names(node)
            .iter()
            .filter(|name| name.ends_with("-stray"))
        {
            let dir = self.folder(node).join(name);
            for file in disk().read_dir(&dir).unwrap() {
                let mut dump = walser();
                dump.args(["dump", "--records"]).arg(dir.join(file.name));
                let dumped = finished(dump, "");
                assert_eq!(dumped.code, 0, "{dumped:?}");
                text += &dumped.out;
            }
        }
        text
    }

    pub fn run(&self, node: i32, line: &str) -> Refusal {
        self.run_with(node, line, "")
    }

    pub fn run_with(&self, node: i32, line: &str, input: &str) -> Refusal {
        let mut command = walser();
        command
            .args(line.split(' '))
            .args(["-b", &self.address(node)]);
        finished(command, input)
    }

    /// Runs a command that must succeed.
    #[track_caller]
    pub fn out(&self, node: i32, line: &str) -> String {
        let done = self.run(node, line);
        assert_eq!(done.code, 0, "{line}: {}{}", done.out, done.err);
        done.out
    }

    pub fn status(&self, node: i32) -> Value {
        serde_json::from_str(&self.run(node, "cluster status -o json").out).unwrap_or_default()
    }

    pub fn voters(&self, node: i32) -> Vec<i32> {
        serde_json::from_value(self.status(node)["voters"].take()).unwrap_or_default()
    }

    /// The three replicas of a topic's first partition.
    pub fn replicas(&self, topic: &str) -> [i32; 3] {
        serde_json::from_value(self.partition(1, topic)["replicas"].take()).unwrap()
    }

    /// What a node says about a topic's first partition.
    pub fn partition(&self, node: i32, topic: &str) -> Value {
        let described = self
            .run(node, &format!("topic describe {topic} -o json"))
            .out;
        serde_json::from_str::<Value>(&described).unwrap_or_default()[0]["partitions"][0].clone()
    }

    /// The summary of a problem that a node reports.
    pub fn problem(&self, node: i32, id: &str) -> Option<String> {
        let status = self.status(node);
        let found = status["problems"]
            .as_array()?
            .iter()
            .find(|problem| problem["id"] == id)?;
        Some(found["summary"].as_str()?.to_owned())
    }

    /// Waits until `node` says that so many nodes are alive and all replicas are in sync.
    #[track_caller]
    pub fn until_whole(&self, node: i32, count: usize) {
        until("all replicas are in sync", || {
            let status = self.status(node);
            let alive = status["nodes"]
                .as_array()
                .map(|all| all.iter().filter(|it| it["state"] == "alive").count());
            alive == Some(count)
                && status["under_replicated_partitions"] == Value::Array(Vec::new())
        });
    }

    /// Waits until `node` says that these are the in-sync replicas of the first partition that
    /// lacks any.
    #[track_caller]
    pub fn until_in_sync(&self, node: i32, in_sync: &[i32]) {
        until(&format!("{in_sync:?} are in sync"), || {
            let found = self.status(node)["under_replicated_partitions"][0]["in_sync"].clone();
            serde_json::from_value::<Vec<i32>>(found).is_ok_and(|it| {
                it.len() == in_sync.len() && it.iter().all(|node| in_sync.contains(node))
            })
        });
    }

    /// Writes the numbers to partition 0 with `acks=all`.
    #[track_caller]
    pub fn write(&self, node: i32, topic: &str, numbers: std::ops::Range<u32>) {
        let lines: String = numbers.map(|number| format!("{number}\n")).collect();
        let done = self.run_with(
            node,
            &format!("topic produce {topic} --partition 0"),
            &lines,
        );
        assert_eq!(done.code, 0, "{}", done.err);
    }

    /// Waits until a topic has exactly these numbers.
    #[track_caller]
    pub fn until_holds(&self, node: i32, topic: &str, numbers: impl Iterator<Item = u32>) {
        let expected: String = numbers.map(|number| format!("{number}\n")).collect();
        let consume = format!("topic consume {topic} --from start");
        until(&format!("{topic} has {expected:?}"), || {
            let done = self.run(node, &consume);
            assert!(
                expected.starts_with(&done.out),
                "another history: {:?}",
                done.out
            );
            done.code == 0 && done.out == expected
        });
    }

    /// The whole answer to an HTTP request; empty if the node does not listen yet.
    pub fn get(&self, node: i32, path: &str) -> String {
        let mut answer = String::new();
        if let Ok(mut stream) =
            std::net::TcpStream::connect(format!("{}.{node}:{HTTP_PORT}", self.net))
        {
            write!(
                stream,
                "GET {path} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n"
            )
            .unwrap();
            stream.read_to_string(&mut answer).unwrap();
        }
        answer
    }
}

fn copy(from: PathBuf, to: PathBuf) {
    assert!(
        Command::new("cp")
            .arg("-a")
            .arg(from)
            .arg(to)
            .status()
            .unwrap()
            .success()
    );
}
