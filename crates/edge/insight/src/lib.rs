//! What an operator sees of every protocol. The command line and the HTTP API show the same views.
//!
//! Each protocol implements [`Inspect`] for the readers (consumer groups, queues and sessions)
//! whose state its node holds. A view asks all nodes, merges their responses, and leaves out what
//! the caller may not see.
//!
//! Invariants: a view is worked out from state that exists anyway, and only when somebody asks. It
//! takes no message. [`subscriptions_of`] is no view: it takes messages for the command line.

pub mod access;
mod acl_mistakes;
pub mod backlog;
pub mod connections;
mod dead_letter_counts;
mod delays;
pub mod drops;
mod groups;
pub mod health;
mod inspector;
pub mod lags;
mod limits;
mod metrics;
mod nodes;
pub mod peek;
pub mod permission;
mod protocol;
mod rankings;
pub mod request;
pub mod route;
mod scan;
mod serving;
pub mod subscriptions;
pub mod trace;

use std::sync::Arc;

use gateway::Gateway;

pub use self::inspector::Inspector;
pub use self::inspector::{Inspect, RecordFilter};
pub use self::metrics::{METRICS, scrape};
pub use self::nodes::Listing;
pub use self::protocol::{
    Backlog, DeliveryState, DeliveryStatus, MessageLocation, Progress, Question, ReaderBacklog,
    ReaderProgress, RequiredPermission, RouteOutcome, RoutePlan, RouteStep, ScanResult, Unsettled,
};

/// Starts to serve the views for operators (backlogs, connections, traces, health) to other nodes
/// and the command line, and registers their metrics. Call this before attaching the protocols.
pub fn attach(gateway: &Gateway) {
    let inspector = Arc::new(Inspector::new(gateway));
    gateway
        .internal_client()
        .router
        .serve(&inspector, serving::handle_node_request);
    gateway.attach_extension(&inspector);
    register_protocol(gateway, Arc::new(groups::GroupInspection));
    gateway.register_admin_handler::<request::InsightRequest>();
    gateway.add_metrics(METRICS);
}

/// Adds a protocol to all views.
pub fn register_protocol(gateway: &Gateway, protocol: Arc<dyn Inspect>) {
    gateway
        .extension_or_init(|| Inspector::new(gateway))
        .protocols
        .write()
        .push(protocol);
}
