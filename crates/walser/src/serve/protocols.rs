//! The only list of the protocols and applications. Each has a file in this folder, with its [`Entry`] and [`Adapter`].

mod amqp;
mod amqp_driver;
mod amqp_management;
mod http;
mod insight;
mod mirror;
mod mqtt;
mod nats;
mod notify;
mod registry;
mod rocketmq;
mod stomp;

use std::convert::Infallible;
use std::sync::Arc;

use broker::WaitingNode;
use broker::config::BrokerConfig;
use env::Env;
use gateway::Gateway;

use super::adapter::{Adapter, Entry, Node, StopPhase, run_all};
use super::failure::StartError;
use super::sockets::{Addresses, Binder};

/// A node binds, adds routes, serves and runs each phase of its stop in this order. It attaches by `attach_rank`.
const LIST: &[Row] = &[
    Row { entry: insight::ENTRY, attach_rank: 0 },
    Row { entry: http::ENTRY, attach_rank: LAST },
    Row { entry: amqp_driver::ENTRY, attach_rank: 1 },
    Row { entry: rocketmq::ENTRY, attach_rank: 4 },
    Row { entry: mirror::ENTRY, attach_rank: 7 },
    Row { entry: mqtt::ENTRY, attach_rank: 2 },
    Row { entry: amqp::ENTRY, attach_rank: LAST },
    Row { entry: amqp_management::ENTRY, attach_rank: LAST },
    Row { entry: amqp_management::METRICS_ENTRY, attach_rank: LAST },
    Row { entry: stomp::ENTRY, attach_rank: LAST },
    Row { entry: nats::ENTRY, attach_rank: 3 },
    Row { entry: registry::ENTRY, attach_rank: 5 },
    Row { entry: notify::ENTRY, attach_rank: 6 },
];

/// The rank of a protocol that attaches nothing, or for which the order does not matter.
const LAST: u8 = u8::MAX;

struct Row {
    entry: Entry,
    /// Lower ranks attach first. Attaching starts tasks, so another order changes what a seed of the simulation does.
    attach_rank: u8,
}

/// All protocols, also those that this build lacks.
pub(super) fn entries() -> impl Iterator<Item = &'static Entry> {
    LIST.iter().map(|row| &row.entry)
}

/// The adapters of this build, in the order of the list. Each method runs one step for all of them.
pub(super) struct Protocols {
    built: Vec<BuiltAdapter>,
}

struct BuiltAdapter {
    adapter: Box<dyn Adapter>,
    attach_rank: u8,
}

impl Protocols {
    pub(super) fn of_this_build() -> Protocols {
        let mut built = Vec::new();
        for row in LIST {
            if let Some(new_adapter) = row.entry.adapter {
                built.push(BuiltAdapter { adapter: new_adapter(), attach_rank: row.attach_rank });
            }
        }
        Protocols { built }
    }

    pub(super) async fn bind(
        &mut self,
        env: &Env,
        config: &BrokerConfig,
    ) -> Result<Addresses, StartError> {
        let mut binder = Binder { env, config, addresses: Addresses::default() };
        for BuiltAdapter { adapter, .. } in &mut self.built {
            adapter.bind(&mut binder).await?;
        }
        Ok(binder.addresses)
    }

    /// Answers clients while the node waits for its cluster, until the future is dropped.
    pub(super) async fn serve_waiting(&mut self, waiting: &WaitingNode) -> Infallible {
        let serving = self.built.iter_mut().filter_map(|it| it.adapter.serve_waiting(waiting));
        run_all(serving.collect()).await
    }

    /// Starts the drivers. `plain` is the machine without the TLS between nodes.
    pub(super) fn attach(&mut self, gateway: &Gateway, plain: &Env) {
        let mut ranked = Vec::from_iter(&mut self.built);
        ranked.sort_by_key(|it| it.attach_rank);
        for BuiltAdapter { adapter, .. } in ranked {
            adapter.attach(gateway, plain);
        }
    }

    /// Starts to accept connections.
    pub(super) fn serve(&mut self, gateway: &Arc<Gateway>) {
        let node = Node {
            gateway,
            open_files_max: open_files_max(),
            #[cfg(feature = "http")]
            additions: self.additions(),
        };
        for BuiltAdapter { adapter, .. } in &mut self.built {
            adapter.serve(&node);
        }
    }

    pub(super) async fn stop(&mut self, phase: StopPhase, gateway: &Gateway) {
        for BuiltAdapter { adapter, .. } in &mut self.built {
            adapter.stop(phase, gateway).await;
        }
    }

    /// What the protocols add to the HTTP API.
    #[cfg(feature = "http")]
    fn additions(&self) -> ::http::routes::Additions {
        let mut additions = ::http::routes::Additions::default();
        for BuiltAdapter { adapter, .. } in &self.built {
            adapter.add_routes(&mut additions);
        }
        additions
    }
}

fn open_files_max() -> usize {
    let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile).current;
    limit.and_then(|it| it.try_into().ok()).unwrap_or(usize::MAX)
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
        let routes = super::Protocols::of_this_build().additions().routes;
        assert!(
            committed == http::openapi::document(&routes),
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
