//! Finds the protocols that the settings or the cluster need and this build lacks.

use std::sync::Arc;
use std::time::Duration;

use broker::Broker;
use broker::config::{BrokerConfig, Protocol};
use env::clock::sleep;

use super::adapter::{Entry, RequiredDriver};
use super::failure::StartError;
use super::protocols;

/// Fails if the settings name a protocol that does not exist, or configure listeners for one that
/// is not compiled into this build.
pub(super) fn check_configured_protocols(config: &BrokerConfig) -> Result<(), StartError> {
    let names = Protocol::ALL.map(|protocol| protocol.name);
    let is_known = |name: &str| names.contains(&name) || ["kafka", "all"].contains(&name);
    if let Some(name) = config.protocols().iter().find(|name| !is_known(name)) {
        let valid_names = names.join(", ");
        return Err(StartError::Settings(format!(
            "protocols cannot have '{name}': there are kafka, {valid_names} and all"
        )));
    }

    let mut listeners = protocols_not_built().flat_map(|entry| entry.listeners);
    if let Some(listener) = listeners.find(|listener| listener.is_requested(config)) {
        let name = listener.feature;
        return Err(StartError::Settings(format!(
            "this build lacks {name}; build it with the Cargo feature {name}, or leave out its settings"
        )));
    }
    Ok(())
}

/// Returns an error message if the cluster uses a protocol that is not compiled into this build.
/// Any node may lead that protocol's partitions, so each needs its driver, the code that runs on
/// the partition leader. A single node is exempt, because no other node relies on it.
pub(super) fn missing_driver_error(broker: &Broker) -> Option<String> {
    let is_single_node = broker.image().brokers().nth(1).is_none();
    if is_single_node {
        return None;
    }

    let feature = drivers_not_built()
        .find(|driver| (driver.is_used)(broker))?
        .feature;
    Some(format!(
        "the cluster uses {feature}, which this build lacks; build it with the Cargo feature {feature}"
    ))
}

/// Periodically logs an error while the cluster uses a protocol that is not compiled into this
/// build. A running node does not stop for that, because one client of that protocol could then
/// stop the majority of a cluster.
pub(super) async fn warn_of_missing_drivers(broker: Arc<Broker>) {
    // A build with all protocols has nothing to watch.
    if drivers_not_built().next().is_none() {
        return;
    }

    loop {
        let reason = missing_driver_error(&broker);
        if let Some(reason) = &reason {
            tracing::error!("{reason}; until then, its clients fail where this node leads");
        }
        sleep(Duration::from_secs(if reason.is_some() { 60 } else { 5 })).await;
    }
}

fn protocols_not_built() -> impl Iterator<Item = &'static Entry> {
    protocols::entries().filter(|entry| entry.adapter.is_none())
}

fn drivers_not_built() -> impl Iterator<Item = &'static RequiredDriver> {
    protocols_not_built().filter_map(|entry| entry.driver.as_ref())
}
