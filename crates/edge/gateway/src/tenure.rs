//! The periods in which the cluster counts this node as alive.
//!
//! When the cluster fences a node, its clients go to other nodes. What they had sent here must not be stored after what they send there.
//! So each write belongs to the tenure in which it arrived, and is void once that has ended.
//!
//! A node that is only cut off keeps its tenure, and its writes wait. A node that starts or stops is fenced on purpose, which ends
//! nothing.

use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use broker::Node;
use parking_lot::Mutex;

use crate::error::{Kind, Result};

/// Counts how often the node was fenced and admitted again. It is odd in between.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Tenure(u64);

pub(crate) struct Tenures {
    node: Arc<Node>,
    number: AtomicU64,
    has_joined: AtomicBool,
    is_leaving: AtomicBool,
    /// Held to change the number, so that an older image does not undo what a newer one has shown.
    counting: Mutex<()>,
}

impl Tenure {
    /// Whether this is the time between being fenced and being admitted again.
    fn is_gap(self) -> bool {
        !self.0.is_multiple_of(2)
    }
}

impl Tenures {
    pub(crate) fn new(node: Arc<Node>) -> Tenures {
        Tenures {
            node,
            number: AtomicU64::new(0),
            has_joined: AtomicBool::new(false),
            is_leaving: AtomicBool::new(false),
            counting: Mutex::new(()),
        }
    }

    /// Whether the node neither starts nor stops.
    pub(crate) fn is_member(&self) -> bool {
        self.has_joined.load(Ordering::Acquire) && !self.is_leaving.load(Ordering::Acquire)
    }

    /// The node is about to fence itself, and serves its last requests after that.
    pub(crate) fn leave(&self) {
        self.is_leaving.store(true, Ordering::Release);
    }

    /// The current tenure. Advances it first if the metadata shows that the node was fenced or admitted since the last call.
    pub(crate) fn current(&self) -> Tenure {
        let known = || Tenure(self.number.load(Ordering::Acquire));
        let is_fenced = || !self.node.image().is_alive(self.node.id);
        if !self.is_member() || known().is_gap() != is_fenced() {
            let _counting = self.counting.lock();
            let is_fenced = is_fenced();
            self.has_joined.fetch_or(!is_fenced, Ordering::AcqRel);
            if self.is_member() && known().is_gap() != is_fenced {
                self.number.fetch_add(1, Ordering::AcqRel);
            }
        }
        known()
    }

    /// Fails for good once a tenure has ended.
    pub(crate) fn require(&self, tenure: Tenure) -> Result<()> {
        Kind::Unavailable.unless(
            !tenure.is_gap() && self.current() == tenure,
            "the cluster has given this node up since the request arrived",
        )
    }

    /// Looks at each version of the metadata, and calls `ended` when the cluster has fenced the node. The node cannot be admitted again
    /// before it has applied that version.
    pub(crate) async fn watch(&self, ended: impl Fn()) {
        let mut applied = self.node.applied.subscribe();
        let mut known = self.current();
        while applied.changed().await.is_ok() {
            let before = std::mem::replace(&mut known, self.current());
            if before != known && !before.is_gap() {
                ended();
            }
        }
    }
}

/// Why a connection has lost its session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Eviction {
    /// Another connection has its client id.
    TakenOver,
    /// An operator has ended it.
    Operator,
    /// The cluster has fenced the connection's node.
    Lost,
    /// Its node stops.
    Stopping,
}
