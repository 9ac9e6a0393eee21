//! One caller's operations on subjects and services begin here.

use std::ops::Deref;
use std::sync::Arc;

use crate::driver::router::SubjectRouter;
use gateway::Agent;

/// An [`Agent`] with these operations too.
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
    /// [`crate::attach`] has to come first.
    #[must_use]
    pub fn new(agent: Agent) -> NatsAgent {
        NatsAgent { router: agent.gateway().part(), agent }
    }
}
