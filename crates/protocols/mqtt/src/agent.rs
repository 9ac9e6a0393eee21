//! The entry point for one caller's MQTT operations, with its permission checks on MQTT topic names.

use std::ops::Deref;
use std::sync::Arc;

use crate::driver::fanout::Fanout;
use crate::special::published_name;
use broker::access::Action;
use broker::config::MqttConfig;
use broker::security::Decision;
use gateway::Agent;
use gateway::limits::ID_BYTES_MAX;
use gateway::{Kind, Result};

/// An [`Agent`] that also has the operations of MQTT.
#[derive(Clone)]
pub struct MqttAgent {
    agent: Agent,
    pub(crate) fanout: Arc<Fanout>,
}

impl Deref for MqttAgent {
    type Target = Agent;

    fn deref(&self) -> &Agent {
        &self.agent
    }
}

impl MqttAgent {
    /// Wraps an agent. [`crate::attach`] must have been called for its gateway.
    #[must_use]
    pub fn new(agent: Agent) -> MqttAgent {
        MqttAgent { fanout: agent.gateway().part(), agent }
    }

    /// Whether the ACLs allow the caller `action` on the MQTT topic `name`, whose records are stored in `topic`.
    pub(crate) fn may_name(&self, action: Action, name: &str, topic: &str) -> bool {
        let who = (self.caller().principal(), self.caller().address(), &**self.client());
        self.gateway().guard().permits_names(who, action, (name, topic))
    }

    /// Fails unless the caller may publish to the MQTT topic `name`. For `$delayed/SECONDS/NAME`, it checks `NAME`.
    pub(crate) fn require_publishing(&self, config: &MqttConfig, name: &str) -> Result<()> {
        let name = published_name(name)?;
        self.require_name(Action::Write, name, &config.rule_for(name).topic)
    }

    /// Whether the caller may publish to or read at least one MQTT topic.
    pub(crate) fn has_names(&self) -> bool {
        let config = self.gateway().config();
        let policy = self.gateway().guard().policy();
        Decision::may_use_names(
            &config.security,
            &config.mqtt,
            policy.acls(),
            self.caller().principal(),
        )
    }

    /// Fails unless the ACLs allow the caller `action` on an MQTT topic name or filter. A refusal goes to the audit log.
    pub(crate) fn require_name(&self, action: Action, name: &str, topic: &str) -> Result<()> {
        if self.may_name(action, name, topic) {
            return Ok(());
        }

        let user = self.caller().principal();
        let action = action.name();
        // A line of the audit log must not grow with what a client sends.
        let name = &name[..name.floor_char_boundary(ID_BYTES_MAX)];
        self.gateway().guard().denied(
            self.caller(),
            action,
            &format!("MQTT name {name}"),
            "no rule allows it, or one denies it",
        );
        Err(Kind::Denied.because(format_args!(
            "{user} lacks the permission '{action}' on the MQTT name {name}."
        )))
    }
}
