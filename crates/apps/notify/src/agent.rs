//! The operations of an application's server begin here.

use std::ops::Deref;
use std::sync::Arc;

use crate::driver::client::Desk;
use gateway::Agent;

/// An [`Agent`] with these operations too.
#[derive(Clone)]
pub struct NotifyAgent {
    agent: Agent,
    pub(crate) desk: Arc<Desk>,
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
        NotifyAgent { desk: agent.gateway().part(), agent }
    }
}
