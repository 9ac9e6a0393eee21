//! One caller's operations on exchanges and queues begin here.

use std::ops::Deref;
use std::sync::Arc;

use crate::driver::routing::Routing;
use gateway::Agent;

/// An [`Agent`] with these operations too.
#[derive(Clone)]
pub struct AmqpAgent {
    agent: Agent,
    pub(crate) routing: Arc<Routing>,
}

impl Deref for AmqpAgent {
    type Target = Agent;

    fn deref(&self) -> &Agent {
        &self.agent
    }
}

impl AmqpAgent {
    /// [`crate::attach`] has to come first.
    #[must_use]
    pub fn new(agent: Agent) -> AmqpAgent {
        AmqpAgent { routing: agent.gateway().part(), agent }
    }
}
