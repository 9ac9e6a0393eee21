//! The entry point for one caller's operations on exchanges and queues.

use std::ops::Deref;
use std::sync::Arc;

use crate::driver::queue_manager::QueueManager;
use gateway::Agent;

/// An [`Agent`] that also has the operations on exchanges and queues.
#[derive(Clone)]
pub struct AmqpAgent {
    agent: Agent,
    pub(crate) queue_manager: Arc<QueueManager>,
}

impl Deref for AmqpAgent {
    type Target = Agent;

    fn deref(&self) -> &Agent {
        &self.agent
    }
}

impl AmqpAgent {
    /// Wraps an agent. [`crate::attach`] must have been called for its gateway.
    #[must_use]
    pub fn new(agent: Agent) -> AmqpAgent {
        AmqpAgent {
            queue_manager: agent.gateway().extension(),
            agent,
        }
    }
}
