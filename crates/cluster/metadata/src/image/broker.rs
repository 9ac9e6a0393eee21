//! A broker in the image, with its endpoints and its log directories.

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::ids::NodeId;

/// How a listener protects its connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum SecurityProtocol {
    /// Neither encryption nor login.
    Plaintext,
    /// TLS.
    Tls,
    /// Login without encryption.
    SaslPlaintext,
    /// Login over TLS.
    SaslTls,
}

impl SecurityProtocol {
    /// The protocol with this name in Kafka's settings.
    #[must_use]
    pub fn from_name(name: &str) -> Option<SecurityProtocol> {
        match name.to_ascii_uppercase().as_str() {
            "PLAINTEXT" => Some(SecurityProtocol::Plaintext),
            "SSL" => Some(SecurityProtocol::Tls),
            "SASL_PLAINTEXT" => Some(SecurityProtocol::SaslPlaintext),
            "SASL_SSL" => Some(SecurityProtocol::SaslTls),
            _ => None,
        }
    }

    /// Whether connections are encrypted.
    #[must_use]
    pub fn has_tls(self) -> bool {
        matches!(self, SecurityProtocol::Tls | SecurityProtocol::SaslTls)
    }

    /// Whether clients log in with SASL.
    #[must_use]
    pub fn has_sasl(self) -> bool {
        matches!(
            self,
            SecurityProtocol::SaslPlaintext | SecurityProtocol::SaslTls
        )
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
    pub security: SecurityProtocol,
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
