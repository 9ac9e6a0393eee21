//! The operations of an application's server begin here.

use std::ops::Deref;
use std::sync::Arc;

use crate::driver::client::LedgerClient;
use gateway::Agent;

/// An [`Agent`] with these operations too.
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
    /// [`crate::attach`] has to come first.
    #[must_use]
    pub fn new(agent: Agent) -> NotifyAgent {
        NotifyAgent { ledgers: agent.gateway().part(), agent }
    }
}
