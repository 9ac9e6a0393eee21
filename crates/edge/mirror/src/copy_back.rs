//! What the cluster keeps for `walser mirror copy-back`: a lease, so that two runs do not copy the
//! same records, and a group.
//!
//! The lease is in the metadata, so it outlasts a change of controller. A run renews its lease long
//! before the end, and stops if it cannot.

use std::time::Duration;

use broker::Node;
use gateway::Result;
use serde::{Deserialize, Serialize};

/// With the name of a mirror, the group that remembers how far its records are copied back. The
/// text beside each of its offsets ends with the offset that the former source had reached then.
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

impl Claim {
    /// Submits the claim to the controller. Returns whether the run holds the lease afterwards.
    pub(crate) async fn submit(&self, node: &Node) -> Result<bool> {
        let name = format!("{COPY_BACK_GROUP}{}", self.name);
        let ttl = self.is_wanted.then_some(LEASE_TIME);
        Ok(node.update_lease(&name, self.token, ttl).await? && self.is_wanted)
    }
}
