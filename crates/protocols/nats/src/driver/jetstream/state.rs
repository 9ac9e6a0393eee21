//! What a node keeps for JetStream.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use broker::coordinator::Coordinator;
use broker::{Node, TopicId};
use parking_lot::{Mutex, RwLock};
use records::{LeaderEpoch, ProducerEpoch, ProducerId};

use super::checkpoint_store::CheckpointStore;
use super::hosted::{HostedStream, StreamMemory};
use super::watchers::SubjectWatchers;

pub(crate) struct JetStream {
    pub(super) hosted: RwLock<HashMap<TopicId, Arc<HostedStream>>>,
    pub(super) memory: Arc<StreamMemory>,
    pub(super) checkpoint_store: Arc<Coordinator<CheckpointStore>>,
    pub watchers: SubjectWatchers,
    pub(super) forwarded_pulls: Mutex<HashMap<TopicId, ForwardedPulls>>,
    /// The producer ids that no publish uses now, each with its last epoch.
    pub(super) idle_producers: Mutex<Vec<(ProducerId, ProducerEpoch)>>,
}

/// The pulls that this node has sent to the leader of a stream. Most have ended.
pub(super) struct ForwardedPulls {
    /// That of the oldest pull.
    pub epoch: LeaderEpoch,
    pub inboxes: HashSet<Box<str>>,
    pub check_at_len: usize,
}

impl JetStream {
    pub fn new(node: &Arc<Node>) -> JetStream {
        JetStream {
            hosted: RwLock::default(),
            memory: Arc::default(),
            checkpoint_store: Arc::new(CheckpointStore::coordinator(node)),
            watchers: SubjectWatchers::default(),
            forwarded_pulls: Mutex::default(),
            idle_producers: Mutex::default(),
        }
    }
}
