//! Starts and stops RabbitMQ's management API and its metrics. Each has an HTTP server of its own.

use broker::config::Protocol;

use crate::serve::adapter::Entry;
use crate::serve::sockets::ListenerSetting;

pub(super) const ENTRY: Entry = Entry {
    listeners: &[LISTENERS],
    driver: None,
    adapter: cfg_select! {
        all(feature = "amqp", feature = "http") => Some(crate::serve::adapter::new_adapter::<built::Management>),
        _ => None,
    },
};

pub(super) const METRICS_ENTRY: Entry = Entry {
    listeners: &[METRICS_LISTENERS],
    driver: None,
    adapter: cfg_select! {
        all(feature = "amqp", feature = "http") => Some(crate::serve::adapter::new_adapter::<built::Metrics>),
        _ => None,
    },
};

const METRICS_LISTENERS: ListenerSetting = ListenerSetting {
    protocol: Protocol::AMQP_METRICS,
    label: "metrics",
    read_addresses: |config| config.amqp.metrics_listeners.clone(),
    ..LISTENERS
};

const LISTENERS: ListenerSetting = ListenerSetting {
    protocol: Protocol::AMQP_MANAGEMENT,
    label: "management",
    feature: if cfg!(feature = "amqp") {
        "http"
    } else {
        "amqp"
    },
    read_addresses: |config| config.amqp.management_listeners.clone(),
};

#[cfg(all(feature = "amqp", feature = "http"))]
mod built {
    use gateway::Gateway;
    use http::Server;

    use crate::serve::adapter::{Adapter, ServeContext, StopPhase};
    use crate::serve::failure::StartError;
    use crate::serve::protocols::amqp_management::{LISTENERS, METRICS_LISTENERS};
    use crate::serve::sockets::{Binder, Sockets, start_server};

    pub(super) type Management = RabbitMqHttpApi<false>;
    pub(super) type Metrics = RabbitMqHttpApi<true>;

    #[derive(Default)]
    pub(super) struct RabbitMqHttpApi<const IS_METRICS: bool> {
        sockets: Sockets,
        server: Option<Server>,
    }

    impl<const IS_METRICS: bool> Adapter for RabbitMqHttpApi<IS_METRICS> {
        #[env::boxed]
        async fn bind(&mut self, binder: &mut Binder<'_>) -> Result<(), StartError> {
            self.sockets = binder
                .bind(if IS_METRICS {
                    &METRICS_LISTENERS
                } else {
                    &LISTENERS
                })
                .await?;
            Ok(())
        }

        /// Starts an HTTP server on the bound sockets, with the routes of RabbitMQ's Prometheus
        /// endpoint or of its management API. Registers each listener under RabbitMQ's name for it.
        fn serve(&mut self, context: &ServeContext<'_>) {
            let routes = if IS_METRICS {
                amqp::prometheus::additions
            } else {
                amqp::management::additions
            };
            let new_server =
                || Server::new(context.gateway.clone(), context.open_files_max, routes());
            self.server = start_server(&mut self.sockets, new_server, |server, socket, tls| {
                amqp::register_listener(
                    context.gateway,
                    if IS_METRICS {
                        "http/prometheus"
                    } else {
                        "http"
                    },
                    &socket,
                    tls,
                );
                server.listen(socket, tls);
            });
        }

        /// Takes part in the node's phased shutdown: first fails the readiness probe, so that load
        /// balancers choose other nodes, and in a later phase stops the HTTP server.
        #[env::boxed]
        async fn stop(&mut self, phase: StopPhase, _gateway: &Gateway) {
            if phase == StopPhase::FailReadiness
                && let Some(server) = &self.server
            {
                server.mark_stopping();
            }
            if phase == StopPhase::CloseHttp
                && let Some(server) = self.server.take()
            {
                server.stop().await;
            }
        }
    }
}
