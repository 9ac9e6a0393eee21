//! What the tasks and the requests of mirrors share on one node.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use broker::SubmitMode;
use broker::{Accounts, Node, NodeId, TopicId};
use env::Env;
use gateway::{Gateway, InternalClient, KafkaClientFactory, Kind, Result};
use metadata::mirrors::{MirrorChange, MirrorOperation, MirrorStep};
use metadata::{Operation, PartitionAtEpoch};
use parking_lot::Mutex;

use crate::fetch_group::FetchGroup;
use crate::limits::SILENCE_MS;
use crate::node_keys::NodeKeys;
use crate::progress::Progress;
use crate::source::Source;

/// A part of the controller's work. Each has its own loop, so that many schemas hold up neither the
/// offsets of groups nor a revoked ACL.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum SyncTask {
    /// Topics, groups and the promotion.
    TopicsAndGroups,
    Acls,
    /// Settings and schemas.
    ConfigsAndSchemas,
}

/// What one part of the controller's work cannot follow.
#[derive(Default)]
pub(crate) struct Problems {
    pub(crate) messages: Vec<String>,
    /// Since when every sync has had a problem.
    pub(crate) since_ms: Option<i64>,
}

/// A mirror, and one of its fetch groups.
type FetchKey = (String, FetchGroup);

/// Records that a fetch waits for its response, until it is dropped.
pub(crate) struct PendingFetch<'a> {
    mirrors: &'a MirrorService,
    key: FetchKey,
}

impl Drop for PendingFetch<'_> {
    fn drop(&mut self) {
        self.mirrors.fetch_sent_ms.lock().remove(&self.key);
    }
}

/// What the tasks and the requests of all mirrors share on one node.
pub(crate) struct MirrorService {
    pub(crate) internal_client: Arc<InternalClient>,
    pub(crate) local_clients: KafkaClientFactory,
    pub(crate) accounts: Accounts,
    outbound_env: Env,
    /// The progress of the partitions that this node leads. The lock is held only for look-ups.
    pub(crate) progress: Mutex<HashMap<(TopicId, i32), Progress>>,
    /// When each fetch was sent that has no response yet.
    fetch_sent_ms: Mutex<HashMap<FetchKey, i64>>,
    /// By mirror and part.
    pub(crate) problems: Mutex<BTreeMap<(String, SyncTask), Problems>>,
    /// The newest response of each node about its keys.
    pub(crate) node_keys: Mutex<BTreeMap<NodeId, NodeKeys>>,
}

impl MirrorService {
    pub(crate) fn new(gateway: &Gateway, outbound_env: Env) -> MirrorService {
        MirrorService {
            internal_client: gateway.internal_client().clone(),
            local_clients: gateway.kafka_client_factory(),
            accounts: gateway.accounts().clone(),
            outbound_env,
            progress: Mutex::default(),
            fetch_sent_ms: Mutex::default(),
            problems: Mutex::default(),
            node_keys: Mutex::default(),
        }
    }

    pub(crate) fn node(&self) -> &Node {
        self.internal_client.node()
    }

    pub(crate) async fn connect_source(&self, source: &str) -> std::result::Result<Source, String> {
        Source::connect(
            &self.outbound_env,
            self.node().config().mirror_sources_dir.clone(),
            source,
        )
        .await
    }

    pub(crate) fn begin_fetch(&self, name: &str, group: FetchGroup) -> PendingFetch<'_> {
        let key = (name.to_owned(), group);
        self.fetch_sent_ms
            .lock()
            .insert(key.clone(), self.internal_client.now_ms());
        PendingFetch { mirrors: self, key }
    }

    /// The progress of a mirrored partition that this node leads. If a fetch or a check has waited
    /// `SILENCE_MS` for the source cluster, this reports a problem, long before the request times
    /// out.
    pub(crate) fn progress_of(
        &self,
        mirror_name: &str,
        topic: TopicId,
        partition: i32,
    ) -> Progress {
        let mut progress = self
            .progress
            .lock()
            .get(&(topic, partition))
            .cloned()
            .unwrap_or_default();

        let key = progress
            .fetch_group
            .map(|group| (mirror_name.to_owned(), group));
        let sent_ms = key.and_then(|key| self.fetch_sent_ms.lock().get(&key).copied());
        if let Some(sent_ms) = sent_ms.into_iter().chain(progress.checking_since_ms).min()
            && let silent_ms @ SILENCE_MS.. = self.internal_client.now_ms() - sent_ms
        {
            progress.problem = Some(format!(
                "the source has not answered for {} s",
                silent_ms / 1_000
            ));
            progress.failing_since_ms.get_or_insert(sent_ms);
        }
        progress
    }

    /// Submits a change of a mirror, and returns once this node has applied it.
    pub(crate) async fn submit_change(&self, name: &str, change: MirrorChange) -> Result<()> {
        self.submit_change_as(&SubmitMode::Apply, name, change)
            .await
    }

    /// Like [`MirrorService::submit_change`], for a user's request.
    pub(crate) async fn submit_change_as(
        &self,
        intent: &SubmitMode,
        name: &str,
        change: MirrorChange,
    ) -> Result<()> {
        self.submit(intent.wrap(Operation::Mirror(MirrorOperation::Change(
            name.to_owned(),
            change,
        ))))
        .await
    }

    /// Submits state changes of mirrored partitions to the controller, and returns once this node
    /// has applied them. One that comes too late is left out.
    pub(crate) async fn submit_steps(
        &self,
        steps: Vec<(PartitionAtEpoch, MirrorStep)>,
    ) -> Result<()> {
        self.submit(Operation::Mirror(MirrorOperation::Steps(steps)))
            .await
    }

    /// Submits an operation to the controller, and waits for it. A rejection becomes
    /// [`Kind::Conflict`].
    async fn submit(&self, operation: Operation) -> Result<()> {
        self.node()
            .submit_update(operation)
            .await?
            .map_err(|rejection| Kind::Conflict.error(rejection))
    }

    /// Replaces the problems that one sync task reports for the mirror `name`, and logs up to ten
    /// new ones.
    pub(crate) fn set_problems(&self, name: &str, task: SyncTask, messages: Vec<String>) {
        let mut problems = self.problems.lock();
        let previous = problems.entry((name.to_owned(), task)).or_default();
        for problem in messages
            .iter()
            .filter(|problem| !previous.messages.contains(problem))
            .take(10)
        {
            tracing::warn!(
                mirror = name,
                problem,
                "the mirror cannot follow its source"
            );
        }

        let since_ms = previous
            .since_ms
            .unwrap_or_else(|| self.internal_client.now_ms());
        *previous = Problems {
            since_ms: (!messages.is_empty()).then_some(since_ms),
            messages,
        };
    }
}
