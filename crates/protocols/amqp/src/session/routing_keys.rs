//! Topic permissions: the routing keys that a user may use at a topic exchange. They only restrict
//! what ACLs allow.

use broker::topology::{Exchange, ExchangeType as ExchangeKind, Name, Topology};
use gateway::{Error, Kind, Result};

use super::connection::VhostConnection;
use crate::agent::AmqpAgent;

impl AmqpAgent {
    /// Logs that a RabbitMQ topic permission has denied a routing key, and returns the error for
    /// the client.
    fn routing_key_denied(&self, user: &str, verb: &str, key: &str, exchange: &Name) -> Error {
        let resource = format!("topic '{key}' in exchange {exchange}");
        self.gateway()
            .guard()
            .audit_denial(self.caller(), verb, &resource, "a topic permission");
        Kind::Denied.error(format_args!(
            "{verb} access to {resource} refused for user '{user}'"
        ))
    }

    /// Fails unless a user's RabbitMQ topic permission, if it has one, lets the broker forward
    /// messages to an exchange: as dead letters, through a binding, or as to an alternate exchange.
    /// Without a fixed `key`, those messages can have any routing key.
    pub(crate) fn require_forwarding_key(
        &self,
        user: &str,
        exchange: &Name,
        key: Option<&str>,
    ) -> Result<()> {
        let image = self.gateway().image();
        let Some(permission) = image
            .topology()
            .parameters()
            .topic_permission(user, exchange)
        else {
            return Ok(());
        };

        if key.map_or_else(
            || permission.may_write_all(),
            |key| permission.may_write(key),
        ) {
            Ok(())
        } else {
            Err(self.routing_key_denied(user, "write", key.unwrap_or("#"), exchange))
        }
    }
}

impl VhostConnection {
    /// Fails if the client's RabbitMQ topic permission forbids a routing key of a message,
    /// including those of `CC` and `BCC`. Such a permission applies only to topic exchanges.
    pub(super) fn require_publish_keys(
        &self,
        topology: &Topology,
        exchange: &Exchange,
        keys: &[&str],
    ) -> Result<()> {
        let permission = topology
            .parameters()
            .topic_permission(self.user(), &exchange.name);
        let Some(permission) = permission else {
            return Ok(());
        };
        if exchange.routing_type() != ExchangeKind::Topic {
            return Ok(());
        }

        match keys.iter().find(|key| !permission.may_write(key)) {
            None => Ok(()),
            Some(key) => {
                Err(self
                    .agent()
                    .routing_key_denied(self.user(), "write", key, &exchange.name))
            }
        }
    }

    /// Fails if the client's RabbitMQ topic permission forbids binding to the exchange `source`
    /// with this key.
    pub(super) fn require_binding_key(&self, source: &str, key: &str) -> Result<()> {
        let image = self.agent().gateway().image();
        let source = self.qualified_name(source);
        let exchange = image.topology().exchange(&source.host, &source.local);
        // An exchange that is missing here may exist by the time that the controller decides.
        let may_be_topic_exchange =
            exchange.is_none_or(|exchange| exchange.routing_type() == ExchangeKind::Topic);

        match image
            .topology()
            .parameters()
            .topic_permission(self.user(), &source)
        {
            Some(permission) if may_be_topic_exchange && !permission.may_read(key) => Err(self
                .agent()
                .routing_key_denied(self.user(), "read", key, &source)),
            _ => Ok(()),
        }
    }
}
