//! Finds the protocols that the settings or the cluster need and this build lacks.

use std::sync::Arc;
use std::time::Duration;

use broker::Broker;
use broker::config::{BrokerConfig, Protocol};
use env::clock::sleep;

use super::adapter::{Entry, RequiredDriver};
use super::failure::StartError;
use super::protocols;

/// Refuses a protocol that does not exist, or that this build lacks.
pub(super) fn check_settings(config: &BrokerConfig) -> Result<(), StartError> {
    let names = Protocol::ALL.map(|it| it.name);
    let is_known = |name: &str| names.contains(&name) || ["kafka", "all"].contains(&name);
    if let Some(name) = config.protocols().iter().find(|it| !is_known(it)) {
        let known = names.join(", ");
        return Err(StartError::Settings(format!(
            "protocols cannot have '{name}': there are kafka, {known} and all"
        )));
    }

    let mut listeners = unbuilt().flat_map(|it| it.listeners);
    if let Some(listener) = listeners.find(|it| it.is_requested(config)) {
        let name = listener.feature;
        return Err(StartError::Settings(format!(
            "this build lacks {name}; build it with the Cargo feature {name}, or leave out its settings"
        )));
    }
    Ok(())
}

/// An error message about a driver that this build lacks, although other nodes rely on it.
pub(super) fn missing_driver(broker: &Broker) -> Option<String> {
    let is_alone = broker.image().brokers().nth(1).is_none();
    if is_alone {
        return None;
    }

    let name = unbuilt_drivers().find(|it| (it.is_used)(broker))?.feature;
    Some(format!(
        "the cluster uses {name}, which this build lacks; build it with the Cargo feature {name}"
    ))
}

/// Logs an error while the cluster uses a driver that this build lacks. A running node does not stop for that, because
/// one client of that protocol could then stop the majority of a cluster.
pub(super) async fn warn_of_missing_drivers(broker: Arc<Broker>) {
    if unbuilt_drivers().next().is_none() {
        return;
    }

    loop {
        let reason = missing_driver(&broker);
        if let Some(reason) = &reason {
            tracing::error!("{reason}; until then, its clients fail where this node leads");
        }
        sleep(Duration::from_secs(if reason.is_some() { 60 } else { 5 })).await;
    }
}

fn unbuilt() -> impl Iterator<Item = &'static Entry> {
    protocols::entries().filter(|it| it.adapter.is_none())
}

fn unbuilt_drivers() -> impl Iterator<Item = &'static RequiredDriver> {
    unbuilt().filter_map(|it| it.driver.as_ref())
}
