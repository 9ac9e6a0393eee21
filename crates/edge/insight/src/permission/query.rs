//! A query about a permission, and its result.

use std::net::IpAddr;

use broker::access::{Action, Resource, ResourceKind};
use broker::security::Decision;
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
    #[deprecated = "RN:pub:9053679:who:principal_and_address"]
    pub fn who(&self) -> (&str, IpAddr) {
        (&self.principal, self.address)
    }

    /// The resource.
    #[must_use]
    pub fn resource(&self) -> Resource<'_> {
        Resource { kind: self.kind, name: &self.name }
    }

    /// The rest of the name, if the resource is a topic whose name has this prefix.
    #[must_use]
    #[deprecated = "RN:pub:8472685:topic_after:strip_topic_prefix"]
    pub fn topic_after(&self, prefix: &str) -> Option<&str> {
        self.name.strip_prefix(prefix).filter(|_| self.kind == ResourceKind::Topic)
    }
}

/// The answer to a permission check.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "http", derive(schemars::JsonSchema), schemars(rename = "Decision"))]
#[deprecated = "RN:pub:1476756:Verdict:PermissionDecision"]
pub struct Verdict {
    /// Whether the request is allowed.
    pub allowed: bool,
    /// The ACL that decides, or another reason.
    pub reason: String,
}

impl Verdict {
    /// A denial that no ACL can lift.
    #[deprecated = "RN:pub:3658413:refused:denied"]
    pub fn refused(reason: impl Into<String>) -> Verdict {
        Verdict { allowed: false, reason: reason.into() }
    }
}

impl From<Decision> for Verdict {
    fn from(decision: Decision) -> Verdict {
        Verdict { allowed: decision.is_allowed(), reason: decision.to_string() }
    }
}
