//! The checkpoints of all streams, as keys and values in `__jetstream`.
//!
//! Each key begins with the id of its stream's topic. The id alone is the key of the stream's
//! [`Fence`], which keeps an earlier leader from writing once a later one has loaded the stream.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use broker::coordinator::{
    Coordinator, CoordinatorRecord, Machine, RequestToken, ShardError, Step,
};
use broker::internal::JETSTREAM_TOPIC;
use broker::{Node, TopicId};
use gateway::{Result, link, unavailable};
use records::{ProducerId, Timestamp};
use serde::{Deserialize, Serialize};
use streams::Change;

/// How long a checkpoint waits for other replicas.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(10);
/// What one request of a load gets.
const LOAD_BYTES: usize = 512 << 10;

pub(super) type Entries = Vec<(Vec<u8>, Vec<u8>)>;

/// The only writer of a stream's checkpoints, and how far it has got.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Fence {
    pub leader_epoch: i32,
    pub load_id: u64,
    /// That of its last checkpoint, or 0 at its load.
    pub revision: u64,
}

/// Stores a checkpoint. With the revision 0, it loads the stream's keys instead.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct AccessCheckpoints {
    pub topic: TopicId,
    /// The partition of `__jetstream`.
    pub shard: i32,
    pub fence: Fence,
    pub changes: Vec<Change>,
    /// A load gets some of the keys after this one, and none at the end.
    pub after: Vec<u8>,
}

// The response is `None` if the sender is fenced.
link::request!(AccessCheckpoints, "jetstream.checkpoints", Conditional, Data => Result<Option<Entries>>);

/// One partition of `__jetstream`.
#[derive(Debug)]
pub(super) struct CheckpointStore {
    node: Arc<Node>,
    entries: BTreeMap<Vec<u8>, Vec<u8>>,
    /// When to look for the keys of deleted streams.
    sweep_at: Option<Duration>,
}

impl CheckpointStore {
    pub fn coordinator(node: &Arc<Node>) -> Coordinator<CheckpointStore> {
        // The machine has no tasks.
        let (tasks, _) = tokio::sync::mpsc::unbounded_channel();
        Coordinator::new(
            node.env.clone(),
            node.clone(),
            COMMIT_TIMEOUT,
            node.quorum.clone(),
            tasks,
        )
    }

    /// Schedules the removal of the keys of deleted streams.
    pub fn request_sweep(&mut self, now: Duration) -> Step<CheckpointStore> {
        self.sweep_at = Some(now);
        step_with(Vec::new())
    }

    fn access(
        &mut self,
        request: AccessCheckpoints,
        records: &mut Vec<CoordinatorRecord>,
    ) -> Option<Entries> {
        let AccessCheckpoints {
            topic,
            fence,
            changes,
            after,
            ..
        } = request;
        let id = topic.0.as_bytes().as_slice();
        let stored: Option<Fence> = self
            .entries
            .get(id)
            .and_then(|value| postcard::from_bytes(value).ok());
        let is_load = fence.revision == 0;
        let is_allowed = match stored {
            // A checkpoint has only the changes since the last one, so none may be missing.
            Some(stored) if stored.load_id == fence.load_id => {
                (stored.revision..=stored.revision + 1).contains(&fence.revision)
            }
            Some(stored) => is_load && stored.leader_epoch <= fence.leader_epoch,
            None => is_load,
        };
        if !is_allowed {
            return None;
        }

        // A repeated request writes nothing.
        if stored != Some(fence) {
            self.put(
                id.to_vec(),
                postcard::serialize_with_flavor(&fence, Vec::new()).ok()?,
                records,
            );
            for change in changes {
                match change {
                    Change::Put(key, value) => self.put([id, &key].concat(), value, records),
                    Change::Delete(prefix) => self.delete(&[id, &prefix].concat(), records),
                }
            }
        }

        if !is_load {
            return Some(Vec::new());
        }
        let later = self
            .entries
            .range((Bound::Excluded([id, &after].concat()), Bound::Unbounded));
        let mut entries = Vec::new();
        let mut bytes = 0;
        for (key, value) in later.map_while(|(key, value)| Some((key.strip_prefix(id)?, value))) {
            entries.push((key.to_vec(), value.clone()));
            bytes += key.len() + value.len();
            if bytes >= LOAD_BYTES {
                break;
            }
        }
        Some(entries)
    }

    fn put(&mut self, key: Vec<u8>, value: Vec<u8>, records: &mut Vec<CoordinatorRecord>) {
        self.entries.insert(key.clone(), value.clone());
        records.push(CoordinatorRecord {
            key,
            value: Some(value),
        });
    }

    fn delete(&mut self, prefix: &[u8], records: &mut Vec<CoordinatorRecord>) {
        let keys = self.entries.range(prefix.to_vec()..).map(|(key, _)| key);
        for key in Vec::from_iter(keys.take_while(|key| key.starts_with(prefix)).cloned()) {
            self.entries.remove(&key);
            records.push(CoordinatorRecord { key, value: None });
        }
    }
}

fn step_with(records: Vec<CoordinatorRecord>) -> Step<CheckpointStore> {
    Step {
        records,
        transaction: None,
        replies: Vec::new(),
        awaits_earlier_appends: true,
        tasks: Vec::new(),
    }
}

fn shard_error(error: ShardError) -> Result<Option<Entries>> {
    Err(unavailable(format_args!(
        "the streams' checkpoints are not available: {error:?}"
    )))
}

impl Machine for CheckpointStore {
    const TOPIC: &'static str = JETSTREAM_TOPIC;
    const MAY_BE_USER_TOPIC: bool = true;
    type Config = Arc<Node>;
    type Request = AccessCheckpoints;
    type Reply = Result<Option<Entries>>;
    type Task = ();

    fn create(node: Arc<Node>) -> CheckpointStore {
        CheckpointStore {
            node,
            entries: BTreeMap::new(),
            sweep_at: None,
        }
    }

    fn replay(&mut self, key: &[u8], value: Option<&[u8]>, _: Option<ProducerId>) {
        match value {
            Some(value) => self.entries.insert(key.to_vec(), value.to_vec()),
            None => self.entries.remove(key),
        };
    }

    fn finish_replay(&mut self, now: Duration) {
        self.sweep_at = Some(now);
    }

    fn handle_request(
        &mut self,
        _: Duration,
        _: Timestamp,
        token: RequestToken,
        request: AccessCheckpoints,
    ) -> Step<Self> {
        let mut records = Vec::new();
        let reply = self.access(request, &mut records);
        Step {
            replies: vec![(token, Ok(reply))],
            ..step_with(records)
        }
    }

    fn deadline(&self) -> Option<Duration> {
        self.sweep_at
    }

    /// Removes the keys of the streams that the metadata lists as deleted. An unknown stream may
    /// only be newer than this node's metadata.
    fn run_timers(&mut self, _: Duration, _: Timestamp) -> Step<Self> {
        self.sweep_at = None;
        let mut records = Vec::new();
        for topic in self.node.image().deleted_topics() {
            self.delete(topic.0.as_bytes(), &mut records);
        }
        step_with(records)
    }

    fn shut_down(&mut self, _: ShardError) -> Vec<(RequestToken, Self::Reply)> {
        Vec::new()
    }

    fn may_write(_: &AccessCheckpoints) -> bool {
        true
    }

    /// A checkpoint is stored as a whole.
    fn must_share_batch(key: &[u8], next_key: &[u8]) -> bool {
        key.first_chunk::<16>() == next_key.first_chunk::<16>()
    }

    fn reject_request(_: &AccessCheckpoints, error: ShardError) -> Self::Reply {
        shard_error(error)
    }

    fn fail_reply(_: Self::Reply, error: ShardError) -> Self::Reply {
        shard_error(error)
    }
}
