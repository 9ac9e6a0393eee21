//! The entry point for one caller's MQTT operations, with its permission checks on MQTT topic
//! names.

use std::ops::Deref;
use std::sync::Arc;

use crate::driver::fanout::Fanout;
use crate::special::published_name;
use broker::access::Action;
use broker::config::MqttConfig;
use broker::security::AccessDecision;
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
        MqttAgent {
            fanout: agent.gateway().extension(),
            agent,
        }
    }

    /// Whether the ACLs allow the caller `action` on the MQTT topic `mqtt_topic`, whose records are
    /// stored in `topic`.
    pub(crate) fn is_authorized(&self, action: Action, mqtt_topic: &str, topic: &str) -> bool {
        let identity = (
            self.caller().principal(),
            self.caller().address(),
            &**self.client_id(),
        );
        self.gateway()
            .guard()
            .permits_mqtt_topic(identity, action, (mqtt_topic, topic))
    }

    /// Fails unless the caller may publish to the MQTT topic `mqtt_topic`. For
    /// `$delayed/SECONDS/NAME`, it checks `NAME`.
    pub(crate) fn authorize_publish(&self, config: &MqttConfig, mqtt_topic: &str) -> Result<()> {
        let mqtt_topic = published_name(mqtt_topic)?;
        self.authorize(
            Action::Write,
            mqtt_topic,
            &config.rule_for(mqtt_topic).topic,
        )
    }

    /// Whether the caller may publish to or read at least one MQTT topic.
    pub(crate) fn has_any_mqtt_permission(&self) -> bool {
        let config = self.gateway().config();
        let policy = self.gateway().guard().policy();
        AccessDecision::may_use_any_mqtt_topic(
            &config.security,
            &config.mqtt,
            policy.acls(),
            self.caller().principal(),
        )
    }

    /// Fails unless the ACLs allow the caller `action` on an MQTT topic name or filter. A denial
    /// goes to the audit log.
    pub(crate) fn authorize(&self, action: Action, mqtt_topic: &str, topic: &str) -> Result<()> {
        if self.is_authorized(action, mqtt_topic, topic) {
            return Ok(());
        }

        let user = self.caller().principal();
        let action = action.name();
        // A line of the audit log must not grow with what a client sends.
        let mqtt_topic = &mqtt_topic[..mqtt_topic.floor_char_boundary(ID_BYTES_MAX)];
        self.gateway().guard().audit_denial(
            self.caller(),
            action,
            &format!("MQTT name {mqtt_topic}"),
            "no rule allows it, or one denies it",
        );
        Err(Kind::Denied.error(format_args!(
            "{user} lacks the permission '{action}' on the MQTT name {mqtt_topic}."
        )))
    }
}
