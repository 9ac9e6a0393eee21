//! The entry point for one caller's RocketMQ operations. Those for classic consumers are in `pulling`.

use std::ops::Deref;
use std::sync::Arc;

use crate::driver::serving::Driver;
use crate::driver::trace::Event;
use gateway::Agent;

/// An [`Agent`] that also has the operations of RocketMQ.
#[derive(Clone)]
pub struct RocketAgent {
    agent: Agent,
    pub(crate) driver: Arc<Driver>,
}

impl Deref for RocketAgent {
    type Target = Agent;

    fn deref(&self) -> &Agent {
        &self.agent
    }
}

impl RocketAgent {
    /// Wraps an agent. [`crate::attach`] must have been called for its gateway.
    #[must_use]
    pub fn new(agent: Agent) -> RocketAgent {
        RocketAgent { driver: agent.gateway().part(), agent }
    }

    /// Notes what the caller did to a message, if messages are traced.
    pub(crate) fn record(&self, event: &Event<'_>) {
        self.driver.trace.record(&Event { client: Some(&**self.client()), ..*event });
    }
}
