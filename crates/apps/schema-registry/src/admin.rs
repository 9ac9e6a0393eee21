//! The calls of the registry for the command line, and for HTTP.

#[cfg(all(feature = "http", feature = "schemas"))]
mod records;
#[cfg(all(feature = "http", feature = "schemas"))]
pub(crate) mod routes;

use gateway::Agent;
use gateway::admin::{AdminRequest, encode_response};
use serde::{Deserialize, Serialize};

/// A call of the registry. Its response is a result of its own, inside that of the admin request.
#[derive(Debug, Serialize, Deserialize)]
pub struct RegistryRequest(pub registry::RegistryCall);

impl AdminRequest for RegistryRequest {
    const NAME: &'static str = registry::RegistryCall::NAME;

    #[cfg(feature = "schemas")]
    async fn handle(self, agent: Agent) -> Vec<u8> {
        encode_response(&Ok(crate::agent::RegistryAgent::new(agent)
            .call_registry(self.0)
            .await))
    }

    #[cfg(not(feature = "schemas"))]
    async fn handle(self, _: Agent) -> Vec<u8> {
        let reason = "This node is built without the feature 'registry'.";
        let error = registry::RegistryErrorCode::NOT_PERMITTED.with_message(reason);
        encode_response(&Ok(Err::<(), _>(error)))
    }
}
