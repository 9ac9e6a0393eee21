//! What the tasks and the requests of mirrors share on one node.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use broker::Intent;
use broker::{Accounts, Node, NodeId, TopicId};
use env::Env;
use gateway::{Gateway, Kind, OwnClients, Remote, Result};
use metadata::mirrors::{MirrorChange, Mirroring, Step};
use metadata::{Operation, PartitionAtEpoch};
use parking_lot::Mutex;

use crate::limits::SILENCE_MS;
use crate::node_keys::NodeKeys;
use crate::progress::Progress;
use crate::source::Source;

/// A part of the controller's work. Each has rounds of its own, so that many schemas hold up neither the offsets of groups nor a revoked
/// ACL.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Part {
    /// Topics, groups and the promotion.
    Quick,
    Rules,
    /// Settings and schemas.
    Slow,
}

/// What one part of the controller's work cannot follow.
#[derive(Default)]
pub(crate) struct Problems {
    pub(crate) texts: Vec<String>,
    /// Since when every round has had a problem.
    pub(crate) since_ms: Option<i64>,
}

/// A mirror, and a node of its source.
type SourceNode = (String, i32);

/// Notes that a fetch waits for its answer, until it is dropped.
pub(crate) struct PendingFetch<'a> {
    mirrors: &'a Mirrors,
    key: SourceNode,
}

impl Drop for PendingFetch<'_> {
    fn drop(&mut self) {
        self.mirrors.asked_ms.lock().remove(&self.key);
    }
}

pub(crate) struct Mirrors {
    pub(crate) remote: Arc<Remote>,
    pub(crate) own: OwnClients,
    pub(crate) accounts: Accounts,
    plain: Env,
    /// The progress of the partitions that this node leads. The lock is held only for look-ups.
    pub(crate) progress: Mutex<HashMap<(TopicId, i32), Progress>>,
    /// When each fetch was sent that has no answer yet.
    asked_ms: Mutex<HashMap<SourceNode, i64>>,
    /// By mirror and part.
    pub(crate) problems: Mutex<BTreeMap<(String, Part), Problems>>,
    /// The newest answer of each node about its keys.
    pub(crate) node_keys: Mutex<BTreeMap<NodeId, NodeKeys>>,
}

impl Mirrors {
    pub(crate) fn new(gateway: &Gateway, plain: Env) -> Mirrors {
        Mirrors {
            remote: gateway.remote().clone(),
            own: gateway.own_clients(),
            accounts: gateway.accounts().clone(),
            plain,
            progress: Mutex::default(),
            asked_ms: Mutex::default(),
            problems: Mutex::default(),
            node_keys: Mutex::default(),
        }
    }

    pub(crate) fn node(&self) -> &Node {
        self.remote.node()
    }

    pub(crate) async fn connect(&self, source: &str) -> std::result::Result<Source, String> {
        Source::connect(&self.plain, self.node().config().mirror_sources_dir.clone(), source).await
    }

    pub(crate) fn begin_fetch(&self, name: &str, source_node: i32) -> PendingFetch<'_> {
        let key = (name.to_owned(), source_node);
        self.asked_ms.lock().insert(key.clone(), self.remote.now_ms());
        PendingFetch { mirrors: self, key }
    }

    /// The progress of a partition that this node leads. A source that hangs counts as failing, long before its fetch times out.
    pub(crate) fn progress_of(&self, name: &str, topic: TopicId, partition: i32) -> Progress {
        let mut progress =
            self.progress.lock().get(&(topic, partition)).cloned().unwrap_or_default();

        let key = progress.source_node.map(|node| (name.to_owned(), node));
        let asked_ms = key.and_then(|key| self.asked_ms.lock().get(&key).copied());
        if let Some(asked_ms) = asked_ms.into_iter().chain(progress.checking_ms).min()
            && let silent_ms @ SILENCE_MS.. = self.remote.now_ms() - asked_ms
        {
            progress.problem =
                Some(format!("the source has not answered for {} s", silent_ms / 1_000));
            progress.failing_ms.get_or_insert(asked_ms);
        }
        progress
    }

    /// Submits a change of a mirror, and returns once this node has applied it.
    pub(crate) async fn change(&self, name: &str, change: MirrorChange) -> Result<()> {
        self.change_as(&Intent::Apply, name, change).await
    }

    /// Like [`Mirrors::change`], for a user's request.
    pub(crate) async fn change_as(
        &self,
        intent: &Intent,
        name: &str,
        change: MirrorChange,
    ) -> Result<()> {
        self.submit(intent.wrap(Operation::Mirror(Mirroring::Of(name.to_owned(), change)))).await
    }

    /// Submits steps of partitions, and returns once this node has applied them. A step that comes too late is left out.
    pub(crate) async fn take(&self, steps: Vec<(PartitionAtEpoch, Step)>) -> Result<()> {
        self.submit(Operation::Mirror(Mirroring::Steps(steps))).await
    }

    /// Submits an operation to the controller, and waits for it. A refusal becomes [`Kind::Conflict`].
    async fn submit(&self, operation: Operation) -> Result<()> {
        self.node().note(operation).await?.map_err(|it| Kind::Conflict.because(it))
    }

    /// Replaces the problems of one part of the work, and logs the new ones.
    pub(crate) fn note_problems(&self, name: &str, part: Part, now: Vec<String>) {
        let mut all = self.problems.lock();
        let known = all.entry((name.to_owned(), part)).or_default();
        for problem in now.iter().filter(|it| !known.texts.contains(it)).take(10) {
            tracing::warn!(mirror = name, problem, "the mirror cannot follow its source");
        }

        let since_ms = known.since_ms.unwrap_or_else(|| self.remote.now_ms());
        *known = Problems { since_ms: (!now.is_empty()).then_some(since_ms), texts: now };
    }
}
