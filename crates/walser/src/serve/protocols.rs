//! The only list of the protocols and applications of this build. [`super::serve`] opens their listeners.

use std::sync::Arc;
use std::time::Duration;

use broker::Broker;
use broker::internal::{ACTORS_TOPIC, SESSIONS_TOPIC};
use env::clock::sleep;
use gateway::Gateway;

/// Starts what every node runs for each of them. `plain` is the machine without the TLS between nodes.
#[cfg_attr(not(feature = "mirror"), expect(unused_variables))]
pub(super) fn attach(gateway: &Gateway, channels: notify::Channels, plain: &env::Env) {
    insight::attach(gateway);
    #[cfg(any(feature = "amqp", feature = "stomp"))]
    amqp::attach(gateway);
    #[cfg(feature = "mqtt")]
    mqtt::attach(gateway);
    #[cfg(feature = "nats")]
    nats::attach(gateway);
    #[cfg(feature = "rocketmq")]
    rocketmq::attach(gateway);
    schema_registry::attach(gateway);
    notify::attach(gateway, channels);
    #[cfg(feature = "mirror")]
    mirror::attach(gateway, plain.clone());
    #[cfg(feature = "mirror")]
    gateway.administer::<backup::RestoreRequest>();
}

/// What they add to the HTTP API.
#[cfg(feature = "http")]
pub(super) fn additions() -> http::routes::Additions {
    http::routes::Additions {
        routes: vec![
            #[cfg(any(feature = "amqp", feature = "stomp"))]
            amqp::routes,
            #[cfg(feature = "mirror")]
            mirror::routes,
            #[cfg(feature = "mqtt")]
            mqtt::routes,
            #[cfg(feature = "nats")]
            nats::routes,
            notify::routes,
            notify::user_routes,
        ],
        foreign_routes: vec![
            #[cfg(feature = "registry")]
            schema_registry::routes,
        ],
        #[cfg(feature = "registry")]
        registry: Some(&schema_registry::RegistryApi),
        #[cfg(not(feature = "registry"))]
        registry: None,
        alone: None,
    }
}

/// Names a protocol that this build lacks, although other nodes rely on it. Any node may lead its partitions.
pub(super) fn missing(broker: &Broker) -> Option<String> {
    let image = broker.image();
    // RocketMQ leaves no mark in the metadata. But a transaction that nobody checks would stay open.
    let lacks_checks =
        !cfg!(feature = "rocketmq") && !broker.drivers().delays.partitions_to_check().is_empty();
    let has = |topic| image.topic(topic).is_some();
    let has_queues = image.topology().queues().next().is_some();
    let all = [
        ("amqp", cfg!(any(feature = "amqp", feature = "stomp")), has_queues),
        ("rocketmq", false, lacks_checks),
        ("mirror", cfg!(feature = "mirror"), image.mirrors().next().is_some()),
        ("mqtt", cfg!(feature = "mqtt"), has(SESSIONS_TOPIC)),
        (
            "nats",
            cfg!(feature = "nats"),
            has(ACTORS_TOPIC) || image.services().iter().next().is_some(),
        ),
    ];

    image.brokers().nth(1)?;
    let (name, ..) = all.into_iter().find(|(_, is_built, is_used)| *is_used && !is_built)?;
    Some(format!(
        "the cluster uses {name}, which this build lacks; build it with the Cargo feature {name}"
    ))
}

/// Logs an error while there is such a protocol. A node that runs does not stop for it: one client of that protocol
/// could otherwise stop the majority of a cluster.
pub(super) async fn warn_of_missing(broker: Arc<Broker>) {
    if cfg!(all(
        feature = "amqp",
        feature = "mirror",
        feature = "mqtt",
        feature = "nats",
        feature = "rocketmq"
    )) {
        return;
    }
    loop {
        let reason = missing(&broker);
        if let Some(reason) = &reason {
            tracing::error!("{reason}; until then, its clients fail where this node leads");
        }
        sleep(Duration::from_secs(if reason.is_some() { 60 } else { 5 })).await;
    }
}

#[cfg(all(
    test,
    feature = "amqp",
    feature = "http",
    feature = "mirror",
    feature = "mqtt",
    feature = "nats"
))]
mod tests {
    #[test]
    fn the_committed_openapi_document_is_current() {
        let committed: serde_json::Value =
            serde_json::from_str(include_str!("../../../http/openapi.json")).unwrap();
        assert!(
            committed == http::openapi::document(&super::additions().routes),
            "save a broker's /api/v1/openapi.json as crates/http/openapi.json"
        );
    }

    fn metrics() -> Vec<&'static monitor::metrics::Metric> {
        let tables = [
            insight::METRICS,
            amqp::METRICS,
            mqtt::METRICS,
            nats::METRICS,
            schema_registry::METRICS,
            notify::METRICS,
        ];
        tables.into_iter().flatten().collect()
    }

    #[test]
    fn the_packaged_dashboard_and_alerts_are_current() {
        for (packaged, made) in [
            (
                include_str!("../../../../packaging/dashboard.json"),
                monitor::metrics::dashboard(&metrics()),
            ),
            (
                include_str!("../../../../packaging/alerts.json"),
                monitor::metrics::alert_rules(&metrics()),
            ),
        ] {
            let packaged: serde_json::Value = serde_json::from_str(packaged).unwrap();
            assert!(
                packaged == made,
                "save a broker's /api/v1/dashboard.json and alerts.json in packaging"
            );
        }
    }

    #[test]
    fn the_guide_names_every_metric_and_alert() {
        let guide = include_str!("../../../../docs/guide/monitoring.md");
        let mut names = monitor::metrics::names(&metrics());
        names.retain(|name| !guide.contains(name));
        assert_eq!(names, [""; 0]);
    }
}
