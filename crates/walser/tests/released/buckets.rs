//! Opens a released node with a tiered topic, a mirror and a policy, and restores its encrypted
//! backup.
//!
//! All records of `clicks` are in the bucket alone. `orders` is the mirror, whose source is gone.
//! `buckets.contents` is what the released build served.

use crate::released::contents::contents;
use crate::released::{archive, connect};
use crate::support::{Broker, Sandbox, finished, walser};

const BACKUP_PASSWORD: &str = "correct-horse-battery";

/// Starts the node twice, as the second start reads what the first has written.
pub async fn node_opens(commit: &str) {
    let sandbox = unpack(commit);
    for _ in 0..2 {
        let broker = start(&sandbox, "node");
        check(&broker, commit).await;

        let described = broker.out(&["topic", "describe", "orders"]);
        assert!(
            described.contains("old"),
            "the topic has lost its mirror: {described}"
        );
        broker.kill();
    }
}

pub async fn backup_restores(commit: &str) {
    let sandbox = unpack(commit);
    let mut restore = walser();
    restore.args(["backup", "restore", "backups", "--data-dir", "restored"]);
    restore
        .current_dir(sandbox.path(""))
        .env("WALSER_BACKUP_PASSWORD", BACKUP_PASSWORD);
    let done = finished(restore, "");
    assert_eq!(done.code, 0, "{done:?}");

    check(&start(&sandbox, "restored"), commit).await;
}

fn unpack(commit: &str) -> Sandbox {
    let sandbox = Sandbox::new("buckets");
    archive::unpack(&archive::file(commit, "buckets.tar.zst"), &sandbox.path(""));
    sandbox
}

fn start(sandbox: &Sandbox, data_dir: &str) -> Broker {
    let mut command = walser();
    command.args(["start", "--port=0", "--set=log.retention.ms=-1"]);
    command.arg(format!(
        "--set=remote.storage.url=file://{}",
        sandbox.path("bucket").display()
    ));
    command.arg(format!(
        "--set=mirror.sources.dir={}",
        sandbox.path("sources").display()
    ));
    command.arg("--data-dir").arg(sandbox.path(data_dir));
    Broker::spawn(command)
}

async fn check(broker: &Broker, commit: &str) {
    let topics = contents(&connect(&broker.address).await, &[])
        .await
        .unwrap();
    let policies = broker.json(&["amqp", "policy", "list"]);
    assert_eq!(
        format!("{topics}{policies}\n"),
        archive::text(commit, "buckets.contents")
    );
}
