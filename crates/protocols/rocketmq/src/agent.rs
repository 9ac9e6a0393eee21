//! The entry point for one caller's RocketMQ operations. Those for classic consumers are in
//! `pulling`.

use std::ops::Deref;
use std::sync::Arc;

use crate::driver::serving::Driver;
use crate::driver::trace::TraceEvent;
use gateway::Agent;

/// The gateway's [`Agent`], which runs operations with one caller's permissions and quotas,
/// extended by RocketMQ's operations.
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
        RocketAgent {
            driver: agent.gateway().extension(),
            agent,
        }
    }

    /// Records a trace event with the caller's client id, if message tracing is on.
    pub(crate) fn record_trace(&self, event: &TraceEvent<'_>) {
        self.driver.trace.record(&TraceEvent {
            client: Some(&**self.client_id()),
            ..*event
        });
    }
}
