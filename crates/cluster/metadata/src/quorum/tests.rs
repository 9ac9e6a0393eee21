//! Tests of the quorum on a real disk: start, submit, observe, restart, damage, and openraft's
//! storage test suite. This file holds what they share.

mod cluster;
mod crash;
mod damage;
mod faulty;
mod full_disk;
mod nodes;
mod starts;
mod storage;
mod submissions;

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::io::IoSlice;
use std::path::Path;
use std::sync::atomic::{AtomicU32, Ordering};

use env::disk::OpenMode;
use uuid::Uuid;

use super::readiness::START_TIMEOUT;
use super::state_machine::StateMachine;
use super::*;
use crate::files::log::LogStore;
use crate::files::{durable_end, recovery, segment, snapshot};
use crate::{ConfigAlteration, ConfigChange, ConfigResource, NewTopic, Placement, TopicId};
use faulty::Faulty;

const NODE: NodeId = NodeId(1);

/// A temporary directory, deleted with the test.
struct TestDir {
    env: Env,
    dir: PathBuf,
}

impl TestDir {
    fn new(name: &str) -> TestDir {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let env = Env::system();
        let dir = std::env::temp_dir().join(format!(
            "walser-metadata-{}-{}-{name}",
            std::process::id(),
            COUNT.fetch_add(1, Ordering::Relaxed)
        ));
        let _ = env.disk.remove_dir_all(&dir);
        TestDir { env, dir }
    }

    async fn start(&self) -> Quorum {
        self.try_start(QuorumConfig::default()).await.unwrap()
    }

    async fn try_start(&self, config: QuorumConfig) -> Result<Quorum, QuorumError> {
        Quorum::start(self.env.clone(), self.dir.clone(), NODE, config).await
    }

    fn names(&self) -> Vec<String> {
        let entries = self.env.disk.read_dir(&self.dir).unwrap();
        entries.into_iter().map(|entry| entry.name).collect()
    }

    fn segment(&self, sequence: u64) -> Vec<u8> {
        self.env
            .disk
            .read(&segment::path(&self.dir, sequence), 1 << 30)
            .unwrap()
    }

    fn read(&self, name: &str) -> Vec<u8> {
        self.env.disk.read(&self.dir.join(name), 1 << 30).unwrap()
    }

    fn replace(&self, name: &str, bytes: &[u8]) {
        self.env.disk.replace(&self.dir.join(name), bytes).unwrap();
    }

    fn copy(&self, name: &str) -> TestDir {
        let copy = TestDir::new(name);
        copy.env.disk.create_dir_all(&copy.dir).unwrap();
        self.names()
            .iter()
            .for_each(|name| copy.replace(name, &self.read(name)));
        copy
    }

    fn write(&self, name: &str, position: u64, bytes: &[u8]) {
        let file = self
            .env
            .disk
            .open(&self.dir.join(name), OpenMode::Create)
            .unwrap();
        file.write_all_at(&[IoSlice::new(bytes)], position).unwrap();
    }
}

impl Drop for TestDir {
    fn drop(&mut self) {
        let _ = self.env.disk.remove_dir_all(&self.dir);
    }
}

fn register() -> Operation {
    Operation::RegisterBroker {
        node: NODE,
        previous_epoch: None,
        incarnation: Uuid::from_u128(7),
        endpoints: vec![],
        rack: None,
        directories: vec![],
        replaced_directories: vec![],
        fenced: false,
    }
}

fn create(name: &str, partitions: i32) -> Operation {
    Operation::CreateTopics {
        topics: vec![NewTopic {
            name: name.to_owned(),
            placement: Placement::Spread {
                partitions,
                replication_factor: 1,
            },
            configs: BTreeMap::from([("retention.ms".to_owned(), "1000".to_owned())]),
            internal: false,
            has_fixed_replication_factor: false,
        }],
        directories: None,
    }
}

fn alter(value: &str) -> Operation {
    Operation::AlterConfigs {
        alterations: vec![ConfigAlteration {
            resource: ConfigResource::ClusterDefault,
            change: ConfigChange::Replace(BTreeMap::from([("k".to_owned(), value.to_owned())])),
        }],
    }
}

async fn create_topic(quorum: &Quorum, name: &str) -> TopicId {
    match quorum.submit(create(name, 3)).await {
        Ok(Outcome::TopicsCreated(results)) => results[0].as_ref().unwrap().id,
        other => panic!("{other:?}"),
    }
}

/// Waits until no snapshot is due or in progress and the log has been purged up to the newest one.
/// Snapshots are taken in the background, and openraft checks whether one is due only when it
/// appends an entry. Calling this after each operation makes the set of snapshots deterministic.
async fn snapshots_done(quorum: &Quorum, config: &QuorumConfig) -> Result<(), impl Debug> {
    let next = |last: Option<types::LogId>| last.map_or(0, |last| last.index + 1);
    let done = |snapshot, purged| {
        quorum.image().version() + 1 < next(snapshot) + config.snapshot_entries
            && next(purged) + config.entries_behind_snapshot >= next(snapshot)
    };
    let raft = &quorum.inner.raft;
    raft.wait(Some(START_TIMEOUT))
        .metrics(|now| done(now.snapshot, now.purged), "no snapshot is due")
        .await
        .map(|_| ())
}

/// The image without its log position, which changes with every start.
fn content(quorum: &Quorum) -> Image {
    (*quorum.image()).clone().with_version(0, None)
}
