//! A query about a permission, and its result.

use std::net::IpAddr;

use broker::access::{Action, Resource, ResourceKind};
use broker::security::AccessDecision;
use serde::{Deserialize, Serialize};

/// A request that somebody could make.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PermissionQuery {
    /// `User:NAME`.
    pub principal: String,
    /// Where the client connects from.
    pub address: IpAddr,
    /// Its client id, for MQTT ACLs with `%c`.
    pub client_id: String,
    /// What it wants to do.
    pub action: Action,
    /// The kind of the resource.
    pub kind: ResourceKind,
    /// The name of the resource, as in ACLs. `amqp:VHOST/NAME` is a queue that AMQP or STOMP uses.
    pub name: String,
}

impl PermissionQuery {
    /// The principal and the address, as authorization checks take them.
    #[must_use]
    pub fn principal_and_address(&self) -> (&str, IpAddr) {
        (&self.principal, self.address)
    }

    /// The resource.
    #[must_use]
    pub fn resource(&self) -> Resource<'_> {
        Resource {
            kind: self.kind,
            name: &self.name,
        }
    }

    /// The rest of the name, if the resource is a topic whose name has this prefix.
    #[must_use]
    pub fn strip_topic_prefix(&self, prefix: &str) -> Option<&str> {
        self.name
            .strip_prefix(prefix)
            .filter(|_| self.kind == ResourceKind::Topic)
    }
}

/// The answer to a permission check.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(
    feature = "http",
    derive(schemars::JsonSchema),
    schemars(rename = "Decision")
)]
pub struct PermissionDecision {
    /// Whether the request is allowed.
    pub allowed: bool,
    /// The ACL that decides, or another reason.
    pub reason: String,
}

impl PermissionDecision {
    /// A denial that no ACL can lift.
    pub fn denied(reason: impl Into<String>) -> PermissionDecision {
        PermissionDecision {
            allowed: false,
            reason: reason.into(),
        }
    }
}

impl From<AccessDecision> for PermissionDecision {
    fn from(decision: AccessDecision) -> PermissionDecision {
        PermissionDecision {
            allowed: decision.is_allowed(),
            reason: decision.to_string(),
        }
    }
}
