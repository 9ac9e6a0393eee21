//! Topic permissions: the routing keys that a user may use at a topic exchange. They only restrict what ACLs allow.

use broker::topology::{Exchange, Kind as ExchangeKind, Name, Topology};
use gateway::{Error, Kind, Result};

use super::connection::HostConnection;
use crate::agent::AmqpAgent;

impl AmqpAgent {
    fn refuse_key(&self, user: &str, verb: &str, key: &str, exchange: &Name) -> Error {
        let what = format!("topic '{key}' in exchange {exchange}");
        self.gateway().guard().denied(self.caller(), verb, &what, "a topic permission");
        Kind::Denied.because(format_args!("{verb} access to {what} refused for user '{user}'"))
    }

    /// Fails unless a user may have the broker pass messages on to an exchange: as dead letters, through a binding, or as to an
    /// alternate exchange. Without a key of their own, those messages can have any key.
    pub(crate) fn require_passing_on(
        &self,
        user: &str,
        exchange: &Name,
        key: Option<&str>,
    ) -> Result<()> {
        let image = self.gateway().image();
        let Some(permission) = image.topology().parameters().topic_permission(user, exchange)
        else {
            return Ok(());
        };

        if key.map_or_else(|| permission.may_write_all(), |key| permission.may_write(key)) {
            Ok(())
        } else {
            Err(self.refuse_key(user, "write", key.unwrap_or("#"), exchange))
        }
    }
}

impl HostConnection {
    /// Fails unless the client may publish with all keys of a message, which include those of `CC` and `BCC`.
    pub(super) fn require_keys(
        &self,
        topology: &Topology,
        exchange: &Exchange,
        keys: &[&str],
    ) -> Result<()> {
        let permission = topology.parameters().topic_permission(self.user(), &exchange.name);
        let Some(permission) = permission else { return Ok(()) };
        if exchange.routing() != ExchangeKind::Topic {
            return Ok(());
        }

        match keys.iter().find(|key| !permission.may_write(key)) {
            None => Ok(()),
            Some(key) => Err(self.agent().refuse_key(self.user(), "write", key, &exchange.name)),
        }
    }

    /// Fails unless the client may bind to an exchange with a key.
    pub(super) fn require_binding_key(&self, source: &str, key: &str) -> Result<()> {
        let image = self.agent().gateway().image();
        let source = self.name(source);
        let exchange = image.topology().exchange(&source.host, &source.local);
        // An exchange that is missing here may exist by the time that the controller decides.
        let has_topics = exchange.is_none_or(|it| it.routing() == ExchangeKind::Topic);

        match image.topology().parameters().topic_permission(self.user(), &source) {
            Some(permission) if has_topics && !permission.may_read(key) => {
                Err(self.agent().refuse_key(self.user(), "read", key, &source))
            }
            _ => Ok(()),
        }
    }
}
