//! Mirrors: read-only copies of another cluster's topics, with the same batches at the same
//! offsets.
//!
//! The leader of each partition copies its records ([`copying`]). The controller's node follows the
//! source's topics, groups, ACLs and schemas, and ends a promotion ([`following`]). Both keep
//! nothing that a successor would need: the state is in the metadata. docs/design/mirrors.md has
//! the reasons.

mod admin;
mod copy_back;
mod copy_flags;
mod copy_sources;
mod copying;
mod driver;
mod fetch_group;
mod following;
mod limits;
mod mirrors;
mod node_keys;
mod patterns;
mod planted;
mod progress;
mod request;
#[cfg(feature = "http")]
mod routes;
mod source;
mod status;

use std::sync::Arc;

use env::Env;
use gateway::Gateway;
pub use metadata::mirrors::{Choice, MirrorStage};

pub use self::copy_back::{COPY_BACK_GROUP, Claim, LEASE_TIME};
pub use self::following::checklist::Check;
pub use self::following::groups::{fetch_group_offsets, set_group_offsets};
use self::mirrors::MirrorService;
use self::node_keys::{KeysRequest, NodeKeys};
pub use self::patterns::matches;
pub use self::request::{MirrorRequest, PromotedTopic, Promotion};
#[cfg(feature = "http")]
pub use self::routes::routes;
pub use self::status::{PartitionStatus, Status};

/// Starts mirroring on this node, and registers its handlers for admin and inter-node requests.
/// `outbound_env` is the `Env` without the TLS between nodes, for connections to source clusters.
pub fn attach(gateway: &Gateway, outbound_env: Env) {
    let mirrors = Arc::new(MirrorService::new(gateway, outbound_env));
    gateway
        .internal_client()
        .router
        .serve(&mirrors, status::handle_report_request);
    gateway.internal_client().router.serve(
        &mirrors,
        |mirrors: Arc<MirrorService>, _: KeysRequest| {
            std::future::ready(Ok(NodeKeys::of(&mirrors.internal_client.guard)))
        },
    );
    gateway
        .internal_client()
        .spawn(driver::run_mirrors(mirrors.clone()));
    gateway.attach_extension(&mirrors);

    insight::register_protocol(gateway, mirrors);
    gateway.register_admin_handler::<MirrorRequest>();
}
