//! The protocol's request for operators.

use broker::access::Action;
use gateway::Agent;
use gateway::admin::{AdminRequest, encode_response};
use serde::{Deserialize, Serialize};

/// Counts the clients of the whole cluster.
#[derive(Debug, Serialize, Deserialize)]
pub struct CountClients;

impl AdminRequest for CountClients {
    const NAME: &'static str = "lines";

    async fn handle(self, agent: Agent) -> Vec<u8> {
        let count_clients = async {
            agent.require_cluster_permission(Action::Describe)?;
            crate::driver::count_all(agent.gateway().internal_client()).await
        };
        encode_response(&count_clients.await)
    }
}
