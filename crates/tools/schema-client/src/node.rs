//! Sends calls to the registry inside a broker, in the Kafka protocol.

use std::time::Duration;

use client::Cluster;
use futures_util::future::BoxFuture;
use gateway::{Kind, admin};
use registry::{RegistryCall, RegistryErrorCode};
use serde_json::Value;
use tokio::sync::OnceCell;

use crate::failure::RegistryClientError;
use crate::rest::RegistryResponse;

/// Longer than a node waits for the registry's leader.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(90);

pub(crate) type Connect =
    Box<dyn Fn() -> BoxFuture<'static, Result<Cluster, RegistryClientError>> + Send + Sync>;

/// A cluster. The first call connects.
pub(crate) struct BrokerTransport {
    connect: Connect,
    cluster: OnceCell<Cluster>,
}

impl BrokerTransport {
    pub(crate) fn new(connect: Connect) -> BrokerTransport {
        BrokerTransport {
            connect,
            cluster: OnceCell::new(),
        }
    }

    /// Sends a schema registry call to any node. `None` if the broker has no registry: it is not
    /// Walser, or was built without one. The inner result is the registry's response or its error.
    pub(crate) async fn send(
        &self,
        call: &RegistryCall,
    ) -> Result<Option<RegistryResponse<Value>>, RegistryClientError> {
        let cluster = self.cluster.get_or_try_init(&self.connect).await?;
        let connection = cluster.connect_to_any().await?;
        if connection.versions().feature(wire::WALSER).is_none() {
            return Ok(None);
        }

        let response = connection
            .send_node_request(admin::encode(RegistryCall::NAME, call), REQUEST_TIMEOUT)
            .await?;
        let response = match admin::decode_response(&response) {
            Ok(response) => response,
            Err(error) => Err(match error.kind {
                // A node without a registry does not know this request.
                Kind::Invalid => return Ok(None),
                Kind::Denied => RegistryErrorCode::DENIED,
                Kind::Unavailable => RegistryErrorCode::NO_LEADER,
                Kind::TimedOut => RegistryErrorCode::TIMED_OUT,
                _ => RegistryErrorCode::FAILED,
            }
            .with_message(error.message)),
        };
        Ok(Some(response))
    }
}
