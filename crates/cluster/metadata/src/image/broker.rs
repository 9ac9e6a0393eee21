//! A broker in the image, with its endpoints and its log directories.

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::ids::NodeId;

/// How a listener protects its connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[deprecated = "RN:pub:1031299:Security:SecurityProtocol"]
pub enum Security {
    /// Neither encryption nor login.
    Plaintext,
    /// TLS.
    Tls,
    /// Login without encryption.
    SaslPlaintext,
    /// Login over TLS.
    SaslTls,
}

impl Security {
    /// The protocol with this name in Kafka's settings.
    #[must_use]
    #[deprecated = "RN:pub:3977062:named:from_name"]
    pub fn named(name: &str) -> Option<Security> {
        match name.to_ascii_uppercase().as_str() {
            "PLAINTEXT" => Some(Security::Plaintext),
            "SSL" => Some(Security::Tls),
            "SASL_PLAINTEXT" => Some(Security::SaslPlaintext),
            "SASL_SSL" => Some(Security::SaslTls),
            _ => None,
        }
    }

    /// Whether connections are encrypted.
    #[must_use]
    pub fn has_tls(self) -> bool {
        matches!(self, Security::Tls | Security::SaslTls)
    }

    /// Whether clients log in with SASL.
    #[must_use]
    pub fn has_sasl(self) -> bool {
        matches!(self, Security::SaslPlaintext | Security::SaslTls)
    }
}

/// An address at which a broker can be reached.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Endpoint {
    /// The listener's name.
    pub name: String,
    /// The host name or address that clients should use.
    pub host: String,
    /// The port.
    pub port: u16,
    /// How connections are protected.
    pub security: Security,
}

/// A registered broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BrokerImage {
    /// Its node id.
    pub id: NodeId,
    /// The epoch of this registration; it increases with each registration of the node.
    pub epoch: i64,
    /// Identifies the broker process; drawn at random when the process starts.
    pub incarnation: Uuid,
    /// The broker's addresses, one per listener.
    pub endpoints: Vec<Endpoint>,
    /// The rack the broker is in.
    pub rack: Option<String>,
    /// Whether the broker is barred from leadership and hidden from clients.
    pub fenced: bool,
}

/// A log directory of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Directory {
    /// The directory's id, which stays the same when it is mounted elsewhere.
    pub id: Uuid,
    /// The path at which the node last had it.
    pub path: String,
}
