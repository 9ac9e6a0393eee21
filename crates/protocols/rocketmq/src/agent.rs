//! One caller's operations of RocketMQ begin here. Those for classic consumers are in `pulling`.

use std::ops::Deref;
use std::sync::Arc;

use crate::driver::serving::Driver;
use crate::driver::trace::Event;
use gateway::Agent;

/// An [`Agent`] with these operations too.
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
    /// [`crate::attach`] has to come first.
    #[must_use]
    pub fn new(agent: Agent) -> RocketAgent {
        RocketAgent { driver: agent.gateway().part(), agent }
    }

    /// Notes what the caller did to a message, if messages are traced.
    pub(crate) fn record(&self, event: &Event<'_>) {
        self.driver.trace.record(&Event { client: Some(&**self.client()), ..*event });
    }
}
