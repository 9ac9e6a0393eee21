//! Starts and stops RocketMQ: gRPC for the clients of version 5, and Remoting for the classic ones.

use broker::Broker;
use broker::config::Protocol;

use crate::serve::adapter::{Entry, RequiredDriver};
use crate::serve::sockets::ListenerSetting;

pub(super) const ENTRY: Entry = Entry {
    listeners: &[GRPC_LISTENERS, REMOTING_LISTENERS],
    driver: Some(RequiredDriver {
        feature: "rocketmq",
        is_used: has_transactions_to_check,
    }),
    adapter: cfg_select! {
        feature = "rocketmq" => Some(crate::serve::adapter::new_adapter::<built::RocketMq>),
        _ => None,
    },
};

const GRPC_LISTENERS: ListenerSetting = ListenerSetting {
    protocol: Protocol::ROCKETMQ,
    label: "rocketmq",
    feature: "rocketmq",
    read_addresses: |config| config.rocketmq.listeners.clone(),
};

const REMOTING_LISTENERS: ListenerSetting = ListenerSetting {
    protocol: Protocol::ROCKETMQ_REMOTING,
    label: "remoting",
    feature: "rocketmq",
    read_addresses: |config| config.rocketmq.remoting_listeners.clone(),
};

/// Whether this node has transactional messages of RocketMQ to check. RocketMQ leaves no other
/// trace in the metadata, and without its driver these transactions would stay open.
fn has_transactions_to_check(broker: &Broker) -> bool {
    !broker.drivers().delays.partitions_to_check().is_empty()
}

#[cfg(feature = "rocketmq")]
mod built {
    use std::num::NonZeroU16;

    use env::Env;
    use gateway::Gateway;
    use rocketmq::{RemotingServer, Server};

    use crate::serve::adapter::{Adapter, ServeContext, StopPhase};
    use crate::serve::failure::StartError;
    use crate::serve::protocols::rocketmq::{GRPC_LISTENERS, REMOTING_LISTENERS};
    use crate::serve::sockets::{Binder, Sockets, start_server};

    #[derive(Default)]
    pub(super) struct RocketMq {
        grpc_sockets: Sockets,
        remoting_sockets: Sockets,
        grpc_server: Option<Server>,
        remoting_server: Option<RemotingServer>,
    }

    impl Adapter for RocketMq {
        /// Binds the listeners for RocketMQ's gRPC protocol and for its classic Remoting protocol,
        /// and validates the advertised Remoting address.
        #[env::boxed]
        async fn bind(&mut self, binder: &mut Binder<'_>) -> Result<(), StartError> {
            self.grpc_sockets = binder.bind(&GRPC_LISTENERS).await?;

            // A wrong address in the routes of classic clients would only show in their logs.
            if let Some(text) = &binder.config.rocketmq.remoting_address
                && !is_host_and_port(text)
            {
                return Err(StartError::Settings(format!(
                    "rocketmq.remoting.advertised.address cannot be '{text}': it takes one HOST:PORT"
                )));
            }
            self.remoting_sockets = binder.bind(&REMOTING_LISTENERS).await?;
            Ok(())
        }

        fn attach(&mut self, gateway: &Gateway, _plain_env: &Env) {
            rocketmq::attach(gateway);
        }

        /// Starts the servers for RocketMQ's gRPC and Remoting protocols, each only if it has bound
        /// sockets.
        fn serve(&mut self, context: &ServeContext<'_>) {
            let new_server = || Server::new(context.gateway.clone());
            self.grpc_server = start_server(&mut self.grpc_sockets, new_server, Server::listen);

            let new_server = || RemotingServer::new(context.gateway.clone());
            self.remoting_server = start_server(
                &mut self.remoting_sockets,
                new_server,
                RemotingServer::listen,
            );
        }

        /// Stops both RocketMQ servers in the last phase of the node's shutdown.
        #[env::boxed]
        async fn stop(&mut self, phase: StopPhase, _gateway: &Gateway) {
            if phase != StopPhase::CloseRemaining {
                return;
            }

            if let Some(server) = self.grpc_server.take() {
                server.stop().await;
            }
            if let Some(server) = self.remoting_server.take() {
                server.stop().await;
            }
        }
    }

    fn is_host_and_port(text: &str) -> bool {
        let Some((host, port)) = text.rsplit_once(':') else {
            return false;
        };
        !host.is_empty()
            && !host.contains([' ', ',', ';', '/'])
            && port.parse::<NonZeroU16>().is_ok()
    }
}
