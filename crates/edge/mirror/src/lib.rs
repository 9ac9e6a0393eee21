//! Mirrors: read-only copies of another cluster's topics, with the same batches at the same offsets.
//!
//! The leader of each partition copies its records ([`copying`]). The controller's node follows the source's topics, groups, ACLs and
//! schemas, and ends a promotion ([`following`]). Both keep nothing that a successor would need: the state is in the metadata.
//! docs/design/mirrors.md has the reasons.

mod admin;
mod copy_sources;
mod copying;
mod driver;
mod following;
mod limits;
mod marks;
mod mirrors;
mod node_keys;
mod patterns;
mod planted;
mod progress;
mod request;
mod returning;
#[cfg(feature = "http")]
mod routes;
mod source;
mod status;

use std::sync::Arc;

use env::Env;
use gateway::Gateway;
pub use metadata::mirrors::{Choice, Stage};

pub use self::following::checklist::Check;
pub use self::following::groups::{offsets_of, set_offsets};
use self::mirrors::Mirrors;
use self::node_keys::{KeysRequest, NodeKeys};
pub use self::patterns::matches;
pub use self::request::{MirrorRequest, PromotedTopic, Promotion};
pub use self::returning::{COPY_BACK_GROUP, Claim, LEASE_TIME};
#[cfg(feature = "http")]
pub use self::routes::routes;
pub use self::status::{PartitionStatus, Status};

/// Starts what every node runs for mirrors. `plain` is the `Env` without the TLS between nodes.
pub fn attach(gateway: &Gateway, plain: Env) {
    let mirrors = Arc::new(Mirrors::new(gateway, plain));
    gateway.remote().router.serve(&mirrors, status::report);
    gateway.remote().router.serve(&mirrors, |mirrors: Arc<Mirrors>, _: KeysRequest| {
        std::future::ready(Ok(NodeKeys::of(&mirrors.remote.guard)))
    });
    gateway.remote().spawn(driver::run(mirrors.clone()));
    gateway.attach(&mirrors);

    insight::add(gateway, mirrors);
    gateway.administer::<MirrorRequest>();
}
