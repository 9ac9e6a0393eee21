//! Starts and stops MQTT.

use broker::Broker;
use broker::config::Protocol;
use broker::internal::SESSIONS_TOPIC;

use crate::serve::adapter::{Entry, RequiredDriver};
use crate::serve::sockets::ListenerSetting;

pub(super) const ENTRY: Entry = Entry {
    listeners: &[LISTENERS],
    driver: Some(RequiredDriver {
        feature: "mqtt",
        is_used: has_sessions,
    }),
    adapter: cfg_select! {
        feature = "mqtt" => Some(crate::serve::adapter::new_adapter::<built::Mqtt>),
        _ => None,
    },
};

const LISTENERS: ListenerSetting = ListenerSetting {
    protocol: Protocol::MQTT,
    label: "mqtt",
    feature: "mqtt",
    read_addresses: |config| config.mqtt.listeners.clone(),
};

fn has_sessions(broker: &Broker) -> bool {
    broker.image().topic(SESSIONS_TOPIC).is_some()
}

#[cfg(feature = "mqtt")]
mod built {
    use env::Env;
    use gateway::Gateway;
    use mqtt::Server;

    use crate::serve::adapter::{Adapter, ServeContext, StopPhase};
    use crate::serve::failure::StartError;
    use crate::serve::protocols::mqtt::LISTENERS;
    use crate::serve::sockets::{Binder, Sockets, start_server};

    #[derive(Default)]
    pub(super) struct Mqtt {
        sockets: Sockets,
        server: Option<Server>,
    }

    impl Adapter for Mqtt {
        #[env::boxed]
        async fn bind(&mut self, binder: &mut Binder<'_>) -> Result<(), StartError> {
            self.sockets = binder.bind(&LISTENERS).await?;
            Ok(())
        }

        fn attach(&mut self, gateway: &Gateway, _plain_env: &Env) {
            mqtt::attach(gateway);
        }

        #[cfg(feature = "http")]
        fn add_routes(&self, additions: &mut http::routes::Additions) {
            additions.routes.push(mqtt::routes);
        }

        fn serve(&mut self, context: &ServeContext<'_>) {
            let new_server = || Server::new(context.gateway.clone(), context.open_files_max);
            self.server = start_server(&mut self.sockets, new_server, Server::listen);
        }

        #[env::boxed]
        async fn stop(&mut self, phase: StopPhase, _gateway: &Gateway) {
            if phase == StopPhase::StoreSessions
                && let Some(server) = self.server.take()
            {
                server.stop().await;
            }
        }
    }
}
