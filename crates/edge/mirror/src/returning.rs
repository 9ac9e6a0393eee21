//! What the cluster keeps for `walser mirror copy-back`: a lease, so that two runs do not copy the same records, and a group.
//!
//! The controller's node has the leases in memory. A run renews its lease long before the end, and stops if it cannot.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use gateway::link::{self};
use gateway::{Result, unavailable};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

/// With the name of a mirror, the group that remembers how far its records are copied back. The text beside each of its offsets ends
/// with the offset that the former source had reached then.
pub const COPY_BACK_GROUP: &str = "walser-copy-back-";
/// A lease ends this long after its last renewal.
pub const LEASE_TIME: Duration = Duration::from_secs(15);

/// Takes, renews or ends the lease on a mirror.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Claim {
    /// The mirror.
    pub name: String,
    /// A random number of the run.
    pub token: u64,
    /// False ends the lease.
    pub is_wanted: bool,
}

/// Whether the run has the lease now.
#[derive(Serialize, Deserialize)]
pub struct Granted(pub bool);

link::request!(Claim, "mirrors.copy_back_lease", IdempotentWrite, Data => Result<Granted>);

struct Lease {
    token: u64,
    ends_at: Duration,
}

/// The current leases, by the name of their mirror.
#[derive(Default)]
pub(crate) struct Leases(Mutex<HashMap<String, Lease>>);

impl Leases {
    /// Takes, renews or ends a lease, unless another run holds it. Returns whether the claimant holds the lease afterwards.
    fn decide(&self, claim: Claim, now: Duration) -> bool {
        let mut leases = self.0.lock();
        leases.retain(|_, lease| now < lease.ends_at);
        if leases.get(&claim.name).is_some_and(|lease| lease.token != claim.token) {
            return false;
        }

        if claim.is_wanted {
            leases.insert(claim.name, Lease { token: claim.token, ends_at: now + LEASE_TIME });
        } else {
            leases.remove(&claim.name);
        }
        claim.is_wanted
    }
}

/// Grants the leases while this node is the controller, and forwards claims to the controller.
pub(crate) struct LeaseService {
    pub(crate) remote: Arc<gateway::Remote>,
    pub(crate) leases: Leases,
}

impl LeaseService {
    pub(crate) async fn answer(self: Arc<LeaseService>, claim: Claim) -> Result<Granted> {
        Ok(Granted(self.leases.decide(claim, self.remote.router.now())))
    }

    /// Sends a claim to the controller's node. Returns whether the run holds the lease now.
    pub(crate) async fn claim(&self, claim: &Claim) -> Result<bool> {
        let controller = self.remote.node().image().controller();
        let controller = controller.ok_or_else(|| unavailable("The cluster has no controller."))?;
        Ok(self.remote.router.at_node(controller, claim, gateway::limits::NODE_WAIT).await?.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_run_gets_the_lease_only_after_its_end() {
        let leases = Leases::default();
        let claim = |token, is_wanted, seconds| {
            leases.decide(
                Claim { name: "old".to_owned(), token, is_wanted },
                Duration::from_secs(seconds),
            )
        };

        assert!(claim(1, true, 0) && claim(1, true, 10));
        assert!(!claim(2, true, 20), "the first run has renewed it");
        assert!(!claim(2, false, 20) && !claim(2, true, 21), "only its holder ends it");
        assert!(claim(2, true, 25) && !claim(1, true, 26));
        claim(2, false, 27);
        assert!(claim(1, true, 27));
    }
}
