//! One caller's calls of the registry begin here.

use std::ops::Deref;
use std::sync::Arc;

use crate::driver::client::RegistryClient;
use gateway::Agent;

/// An [`Agent`] that can also call the schema registry.
#[derive(Clone)]
pub struct RegistryAgent {
    agent: Agent,
    pub(crate) client: Arc<RegistryClient>,
}

impl Deref for RegistryAgent {
    type Target = Agent;

    fn deref(&self) -> &Agent {
        &self.agent
    }
}

impl RegistryAgent {
    /// Wraps an agent. [`crate::attach`] must have been called for its gateway.
    #[must_use]
    pub fn new(agent: Agent) -> RegistryAgent {
        RegistryAgent {
            client: agent.gateway().extension(),
            agent,
        }
    }
}
