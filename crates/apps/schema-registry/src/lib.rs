//! The schema registry, from any node. The crate `registry` is its state machine, and
//! docs/design/schemas.md has the reasons.
//!
//! The node that takes a call checks the caller's permissions, and parses and compares schemas. The
//! leader of `__schemas` only decides and stores. So a build without the feature `schemas` can
//! still lead it, and still checks the ids in records.

mod admin;
#[cfg(feature = "schemas")]
mod agent;
#[cfg(feature = "schemas")]
mod calls;
mod driver;
mod limits;
mod metrics;
#[cfg(feature = "schemas")]
mod parsing;
#[cfg(feature = "schemas")]
mod permissions;

use std::sync::Arc;

use gateway::Gateway;

pub use self::admin::RegistryRequest;
#[cfg(all(feature = "http", feature = "schemas"))]
pub use self::admin::routes::{RegistryApi, routes};
#[cfg(feature = "schemas")]
pub use self::agent::RegistryAgent;
use self::driver::client::{self, RegistryClient};
pub use self::metrics::METRICS;

/// Starts what every node runs for the registry.
pub fn attach(gateway: &Gateway) {
    let client = Arc::new(RegistryClient::new(gateway.internal_client().clone()));
    client::serve(&client);
    gateway
        .internal_client()
        .run_coordinator(&client.local_registry.coordinator);
    gateway.attach_extension(&client);
    gateway.register_admin_handler::<RegistryRequest>();
    gateway.add_metrics(METRICS);
}
