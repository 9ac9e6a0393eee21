//! Data that released versions stored. Every later version opens it and serves the same contents.
//!
//! `released/COMMIT` has data directories written by a build of that commit: `killed.tar.zst` from
//! a broker killed under load, and `stopped.tar.zst` from one that stopped cleanly. The file
//! `contents` describes what both hold, as that build served it to the function [`contents`]. Since
//! 4ae1dc5 there is also a [`cluster`], and since 4a70d7a one with the state of the other
//! [`protocols`]. b71702a adds [`buckets`]. These files never change. Each release adds a
//! directory. The texts of 196ed2f, which is 1.0.0, come from a later build that served Kafka's own
//! clients the same as the release did.

mod archive;
mod buckets;
mod cluster;
mod contents;
mod protocols;
mod speak;

use client::{ClientOptions, Cluster};
use contents::contents;
use env::Env;

use crate::support::{Broker, Sandbox, walser};

/// Without this setting, offsets that were committed long ago would be forgotten.
const KEEP_OFFSETS: &str = "--set=offsets.retention.minutes=2000000000";

/// The groups whose offsets were committed.
const GROUPS: [&str; 2] = ["readers", "gruppe-ä"];

#[tokio::test]
async fn data_of_25b8f0f_after_a_kill() {
    opens("25b8f0f", "killed").await;
}

#[tokio::test]
async fn data_of_25b8f0f_after_a_stop() {
    opens("25b8f0f", "stopped").await;
}

#[tokio::test]
async fn data_of_4ae1dc5_after_a_kill() {
    opens("4ae1dc5", "killed").await;
}

#[tokio::test]
async fn data_of_4ae1dc5_after_a_stop() {
    opens("4ae1dc5", "stopped").await;
}

#[tokio::test]
async fn a_cluster_of_4ae1dc5_after_a_kill() {
    cluster::opens("4ae1dc5").await;
}

#[tokio::test]
async fn data_of_4a70d7a_after_a_kill() {
    opens("4a70d7a", "killed").await;
}

#[tokio::test]
async fn data_of_4a70d7a_after_a_stop() {
    opens("4a70d7a", "stopped").await;
}

#[tokio::test]
async fn a_cluster_of_4a70d7a_after_a_kill() {
    cluster::opens("4a70d7a").await;
}

#[tokio::test]
async fn every_protocol_of_4a70d7a_after_a_kill() {
    protocols::opens("4a70d7a").await;
}

#[tokio::test]
async fn data_of_b71702a_after_a_kill() {
    opens("b71702a", "killed").await;
}

#[tokio::test]
async fn data_of_b71702a_after_a_stop() {
    opens("b71702a", "stopped").await;
}

#[tokio::test]
async fn a_cluster_of_b71702a_after_a_kill() {
    cluster::opens("b71702a").await;
}

#[tokio::test]
async fn every_protocol_of_b71702a_after_a_kill() {
    protocols::opens("b71702a").await;
}

#[tokio::test]
async fn a_bucket_and_a_mirror_of_b71702a_after_a_kill() {
    buckets::node_opens("b71702a").await;
}

#[tokio::test]
async fn a_backup_of_b71702a() {
    buckets::backup_restores("b71702a").await;
}

#[tokio::test]
async fn data_of_196ed2f_after_a_kill() {
    opens("196ed2f", "killed").await;
}

#[tokio::test]
async fn data_of_196ed2f_after_a_stop() {
    opens("196ed2f", "stopped").await;
}

#[tokio::test]
async fn a_cluster_of_196ed2f_after_a_kill() {
    cluster::opens("196ed2f").await;
}

#[tokio::test]
async fn every_protocol_of_196ed2f_after_a_kill() {
    protocols::opens("196ed2f").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_refuses_to_start_beside_an_old_one_and_changes_nothing() {
    protocols::refuses_old_node("196ed2f").await;
}

#[tokio::test]
async fn a_bucket_and_a_mirror_of_196ed2f_after_a_kill() {
    buckets::node_opens("196ed2f").await;
}

#[tokio::test]
async fn a_backup_of_196ed2f() {
    buckets::backup_restores("196ed2f").await;
}

/// Starts a broker on a copy twice, as the second start reads what the first has written.
async fn opens(commit: &str, name: &str) {
    let expected = archive::text(commit, "contents");
    let sandbox = Sandbox::new(name);
    archive::unpack(
        &archive::file(commit, &format!("{name}.tar.zst")),
        &sandbox.path(""),
    );
    for start in ["first", "second"] {
        let mut command = walser();
        command.args([
            "start",
            "--set=listeners=PLAINTEXT://127.0.0.1:0",
            KEEP_OFFSETS,
        ]);
        command.arg("--data-dir").arg(sandbox.path(name));
        let broker = Broker::spawn(command);
        let found = contents(&connect(&broker.address).await, &GROUPS)
            .await
            .unwrap();
        assert_eq!(found, expected, "{name}, {start} start");
        assert_eq!(broker.stop(), Some(0));
    }
}

async fn connect(address: &str) -> Cluster {
    Cluster::connect(&Env::system(), address, ClientOptions::named("test"))
        .await
        .unwrap()
}
