//! The operations of an application's server begin here.

use std::ops::Deref;
use std::sync::Arc;

use crate::driver::client::LedgerClient;
use gateway::Agent;

/// An [`Agent`] that also has the operations on notices.
#[derive(Clone)]
pub struct NotifyAgent {
    agent: Agent,
    pub(crate) ledgers: Arc<LedgerClient>,
}

impl Deref for NotifyAgent {
    type Target = Agent;

    fn deref(&self) -> &Agent {
        &self.agent
    }
}

impl NotifyAgent {
    /// Wraps an agent. [`crate::attach`] must have been called for its gateway.
    #[must_use]
    pub fn new(agent: Agent) -> NotifyAgent {
        NotifyAgent {
            ledgers: agent.gateway().extension(),
            agent,
        }
    }
}
