//! What the tasks and the requests of mirrors share on one node.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use broker::{Node, TopicId};
use env::Env;
use gateway::{Gateway, Kind, OwnClients, Remote, Result};
use metadata::mirrors::{MirrorChange, Mirroring, Step};
use metadata::{Led, Operation};
use parking_lot::Mutex;

use crate::progress::Progress;
use crate::source::Source;

/// A part of the controller's work. Each has rounds of its own, so that many schemas hold up neither the offsets of groups nor a revoked rule.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Part {
    /// Topics, groups and the promotion.
    Quick,
    Rules,
    /// Settings and schemas.
    Slow,
}

/// What the controller's node cannot follow, by mirror and by the part of its work.
type Problems = BTreeMap<(String, Part), Vec<String>>;

pub(crate) struct Mirrors {
    pub(crate) remote: Arc<Remote>,
    pub(crate) own: OwnClients,
    plain: Env,
    /// Of the partitions that this node leads. The lock is held for look-ups.
    pub(crate) progress: Mutex<HashMap<(TopicId, i32), Progress>>,
    pub(crate) problems: Mutex<Problems>,
}

impl Mirrors {
    pub(crate) fn new(gateway: &Gateway, plain: Env) -> Mirrors {
        let (progress, problems) = Default::default();
        Mirrors {
            remote: gateway.remote().clone(),
            own: gateway.own_clients(),
            plain,
            progress,
            problems,
        }
    }

    pub(crate) fn node(&self) -> &Node {
        self.remote.node()
    }

    pub(crate) async fn connect(&self, source: &str) -> std::result::Result<Source, String> {
        Source::connect(&self.plain, self.node().config().mirror_sources_dir.clone(), source).await
    }

    /// Returns once this node has applied the change.
    pub(crate) async fn change(&self, name: &str, change: MirrorChange) -> Result<()> {
        self.submit(Mirroring::Of(name.to_owned(), change)).await
    }

    /// The same for a step of a partition, which is left out if it comes too late.
    pub(crate) async fn take(&self, steps: Vec<(Led, Step)>) -> Result<()> {
        self.submit(Mirroring::Steps(steps)).await
    }

    async fn submit(&self, mirroring: Mirroring) -> Result<()> {
        // An older controller could not read the operation.
        Kind::Conflict.unless(
            self.node().image().knows(broker::Level::MIRRORS),
            "Mirrors work once all nodes of the cluster are upgraded.",
        )?;
        self.node()
            .note(Operation::Mirror(mirroring))
            .await?
            .map_err(|it| Kind::Conflict.because(it))
    }

    /// Replaces the problems of one part of the work, and logs the new ones.
    pub(crate) fn note_problems(&self, name: &str, part: Part, now: Vec<String>) {
        let mut all = self.problems.lock();
        let known = all.entry((name.to_owned(), part)).or_default();
        for problem in now.iter().filter(|it| !known.contains(it)).take(10) {
            tracing::warn!(mirror = name, problem, "the mirror cannot follow its source");
        }
        *known = now;
    }
}
