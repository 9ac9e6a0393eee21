//! One caller's operations on subjects and services begin here.

use std::ops::Deref;
use std::sync::Arc;

use crate::driver::router::SubjectRouter;
use gateway::Agent;

/// The gateway's [`Agent`], which runs operations with one caller's permissions and quotas,
/// extended by the operations of NATS.
#[derive(Clone)]
pub struct NatsAgent {
    agent: Agent,
    pub(crate) router: Arc<SubjectRouter>,
}

impl Deref for NatsAgent {
    type Target = Agent;

    fn deref(&self) -> &Agent {
        &self.agent
    }
}

impl NatsAgent {
    /// Wraps an agent. [`crate::attach`] must have been called for its gateway.
    #[must_use]
    pub fn new(agent: Agent) -> NatsAgent {
        NatsAgent {
            router: agent.gateway().extension(),
            agent,
        }
    }
}
