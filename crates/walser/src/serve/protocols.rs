//! The only list of the protocols and applications. Each has a file in this directory, with its
//! [`Entry`] and [`Adapter`].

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

use broker::NodeInStartup;
use broker::config::BrokerConfig;
use env::Env;
use gateway::Gateway;

use super::adapter::{Adapter, Entry, ServeContext, StopPhase, run_all};
use super::failure::StartError;
use super::sockets::{Binder, BoundAddresses};

/// A node binds, adds routes, serves and runs each phase of its stop in this order. It attaches by
/// `attach_rank`.
const PROTOCOLS: &[ProtocolRow] = &[
    ProtocolRow {
        entry: insight::ENTRY,
        attach_rank: 0,
    },
    ProtocolRow {
        entry: http::ENTRY,
        attach_rank: LAST_RANK,
    },
    ProtocolRow {
        entry: amqp_driver::ENTRY,
        attach_rank: 1,
    },
    ProtocolRow {
        entry: rocketmq::ENTRY,
        attach_rank: 4,
    },
    ProtocolRow {
        entry: mirror::ENTRY,
        attach_rank: 7,
    },
    ProtocolRow {
        entry: mqtt::ENTRY,
        attach_rank: 2,
    },
    ProtocolRow {
        entry: amqp::ENTRY,
        attach_rank: LAST_RANK,
    },
    ProtocolRow {
        entry: amqp_management::ENTRY,
        attach_rank: LAST_RANK,
    },
    ProtocolRow {
        entry: amqp_management::METRICS_ENTRY,
        attach_rank: LAST_RANK,
    },
    ProtocolRow {
        entry: stomp::ENTRY,
        attach_rank: LAST_RANK,
    },
    ProtocolRow {
        entry: nats::ENTRY,
        attach_rank: 3,
    },
    ProtocolRow {
        entry: registry::ENTRY,
        attach_rank: 5,
    },
    ProtocolRow {
        entry: notify::ENTRY,
        attach_rank: 6,
    },
];

/// The rank of a protocol that attaches nothing, or for which the order does not matter.
const LAST_RANK: u8 = u8::MAX;

struct ProtocolRow {
    entry: Entry,
    /// Lower ranks attach first. Attaching starts tasks, so another order changes what a seed of
    /// the simulation does.
    attach_rank: u8,
}

/// All protocols, also those that this build lacks.
pub(super) fn entries() -> impl Iterator<Item = &'static Entry> {
    PROTOCOLS.iter().map(|row| &row.entry)
}

/// The adapters of this build, in the order of the list. Each method runs one step for all of them.
pub(super) struct Protocols {
    adapters: Vec<BuiltAdapter>,
}

struct BuiltAdapter {
    adapter: Box<dyn Adapter>,
    attach_rank: u8,
}

impl Protocols {
    /// Creates an adapter for each protocol that is compiled into this build.
    pub(super) fn of_this_build() -> Protocols {
        let mut adapters = Vec::new();
        for row in PROTOCOLS {
            if let Some(new_adapter) = row.entry.adapter {
                adapters.push(BuiltAdapter {
                    adapter: new_adapter(),
                    attach_rank: row.attach_rank,
                });
            }
        }
        Protocols { adapters }
    }

    /// Binds the listeners of every protocol other than Kafka, and returns their addresses.
    pub(super) async fn bind(
        &mut self,
        env: &Env,
        config: &BrokerConfig,
    ) -> Result<BoundAddresses, StartError> {
        let mut binder = Binder {
            env,
            config,
            addresses: BoundAddresses::default(),
        };
        for BuiltAdapter { adapter, .. } in &mut self.adapters {
            adapter.bind(&mut binder).await?;
        }
        Ok(binder.addresses)
    }

    /// Serves clients while the node still waits for its cluster, until the future is dropped.
    pub(super) async fn serve_during_startup(
        &mut self,
        waiting_node: &NodeInStartup,
    ) -> Infallible {
        let serving = self
            .adapters
            .iter_mut()
            .filter_map(|built| built.adapter.serve_during_startup(waiting_node));
        run_all(serving.collect()).await
    }

    /// Starts each protocol's background tasks, in the order of `attach_rank`. `plain_env` connects
    /// without the TLS that nodes use among themselves.
    pub(super) fn attach(&mut self, gateway: &Gateway, plain_env: &Env) {
        let mut ranked = Vec::from_iter(&mut self.adapters);
        ranked.sort_by_key(|built| built.attach_rank);
        for BuiltAdapter { adapter, .. } in ranked {
            adapter.attach(gateway, plain_env);
        }
    }

    /// Lets every protocol accept connections on its bound listeners. The protocols reach the
    /// broker through `gateway`.
    pub(super) fn serve(&mut self, gateway: &Arc<Gateway>) {
        let context = ServeContext {
            gateway,
            open_files_max: open_files_max(),
            #[cfg(feature = "http")]
            http_additions: self.collect_http_additions(),
        };
        for BuiltAdapter { adapter, .. } in &mut self.adapters {
            adapter.serve(&context);
        }
    }

    pub(super) async fn stop(&mut self, phase: StopPhase, gateway: &Gateway) {
        for BuiltAdapter { adapter, .. } in &mut self.adapters {
            adapter.stop(phase, gateway).await;
        }
    }

    /// Collects the routes that the protocols add to the HTTP API.
    #[cfg(feature = "http")]
    fn collect_http_additions(&self) -> ::http::routes::Additions {
        let mut additions = ::http::routes::Additions::default();
        for BuiltAdapter { adapter, .. } in &self.adapters {
            adapter.add_routes(&mut additions);
        }
        additions
    }
}

fn open_files_max() -> usize {
    let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile).current;
    limit
        .and_then(|limit| limit.try_into().ok())
        .unwrap_or(usize::MAX)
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
        let routes = super::Protocols::of_this_build()
            .collect_http_additions()
            .routes;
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
        let mut names = monitor::metrics::metric_and_alert_names(&metrics());
        names.retain(|name| !guide.contains(name));
        assert_eq!(names, [""; 0]);
    }
}
