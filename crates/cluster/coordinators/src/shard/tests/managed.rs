//! Tests of whole managed groups, and the cluster that they run in.

mod properties;
mod scale;
pub(super) mod text;

use super::script::START;
use crate::managed::kind::GroupType;
use crate::managed::{
    AssignorTopicInfo, Cluster, DetailedGroupError, Heartbeat, HeartbeatReply, ManagedGroupConfig,
    ManagedGroupDescription, Topics,
};
use crate::{CoordinatorRecord, GroupConfig, GroupReply, GroupRequest, GroupShard, RequestToken};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Topics and settings. A topic's id is its name, padded with zeros.
#[derive(Clone, Debug, Default)]
pub(super) struct TestCluster {
    version: u64,
    sizes: BTreeMap<String, i32>,
    pub(super) rules: ManagedGroupConfig,
}

pub(super) fn topic_id(name: &str) -> [u8; 16] {
    std::array::from_fn(|at| name.as_bytes().get(at).copied().unwrap_or(0))
}

fn topic_name(id: [u8; 16]) -> String {
    String::from_utf8_lossy(&id)
        .trim_end_matches('\0')
        .to_owned()
}

impl TestCluster {
    /// A size of 0 deletes the topic.
    pub(super) fn set_topic(&mut self, name: &str, partitions: i32) {
        self.version += 1;
        self.sizes.insert(name.to_owned(), partitions);
        self.sizes.retain(|_, partitions| *partitions > 0);
    }
}

impl Cluster for TestCluster {
    fn topics(&self) -> Arc<dyn Topics> {
        Arc::new(self.clone())
    }

    fn group_config(&self, _: &str, _: GroupType) -> ManagedGroupConfig {
        self.rules.clone()
    }
}

impl Topics for TestCluster {
    fn version(&self) -> u64 {
        self.version
    }

    fn topic_info(&self, name: &str) -> Option<AssignorTopicInfo> {
        Some(AssignorTopicInfo {
            id: topic_id(name),
            partitions: *self.sizes.get(name)?,
        })
    }

    fn topic_name(&self, id: [u8; 16]) -> Option<Arc<str>> {
        Some(topic_name(id))
            .filter(|name| self.sizes.contains_key(name))
            .map(Arc::from)
    }

    fn topic_names(&self) -> Box<dyn Iterator<Item = &str> + '_> {
        Box::new(self.sizes.keys().map(String::as_str))
    }
}

/// A shard with its log, for the group `g`.
struct Driver {
    cluster: TestCluster,
    shard: GroupShard,
    log: Vec<CoordinatorRecord>,
    now: Duration,
}

impl Driver {
    fn new() -> Self {
        let shard = super::load(&GroupConfig::default(), &[], Duration::ZERO);
        Self {
            cluster: TestCluster::default(),
            shard,
            log: Vec::new(),
            now: Duration::ZERO,
        }
    }

    fn set_topic(&mut self, name: &str, partitions: i32) {
        self.cluster.set_topic(name, partitions);
        self.shard.cluster = Arc::new(self.cluster.clone());
    }

    fn restart(&mut self) {
        let shard = super::load(&GroupConfig::default(), &self.log, self.now);
        self.shard = shard.with_cluster(Arc::new(self.cluster.clone()));
    }

    fn ask(&mut self, request: GroupRequest) -> GroupReply {
        let mut effects = self.shard.handle(self.now, START, RequestToken(0), request);
        self.log.append(&mut effects.records);
        effects.replies.pop().expect("nothing is parked").1
    }

    fn beat(&mut self, heartbeat: Heartbeat) -> Result<HeartbeatReply, DetailedGroupError> {
        match self.ask(GroupRequest::ManagedHeartbeat(Box::new(heartbeat))) {
            GroupReply::ManagedHeartbeat(outcome) => outcome,
            other => panic!("{other:?}"),
        }
    }

    fn wait(&mut self, time: Duration) {
        self.now += time;
        self.log.extend(self.shard.tick(self.now, START).records);
    }

    fn describe(&self, kind: GroupType) -> Option<ManagedGroupDescription> {
        self.shard.describe_managed("g", kind).ok()
    }
}
