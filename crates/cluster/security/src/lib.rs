//! Protects one node: TLS and certificates, logins, permission checks, quotas, the audit log.
//!
//! Front ends ask the [`SecurityGuard`]. It admits connections, turns credentials into a
//! [`Caller`], and decides what that caller may do. The users and ACLs themselves are cluster
//! metadata (`access::Policy`).
//!
//! Deliberately absent: protocols, and which request needs which permission.

mod audit;
mod author;
mod authority;
mod caller;
mod certificate;
mod error;
mod guard;
mod join;
mod keyring;
pub mod limits;
mod mapping;
mod meter;
mod oauth;
mod pool;
mod random;
mod revoked;
mod security_dir;
mod store;
mod throttle;
mod tls;
pub mod web;

pub use audit::ValueChange;
pub use author::{Destination, RecordAuthor};
pub use authority::CertificateAuthority;
pub use caller::Caller;
pub use certificate::Certificate;
pub use error::SetupError;
pub use guard::SecurityGuard;
pub use guard::admission::AdmittedConnection;
pub use guard::certificates::RejectedCertificate;
pub use guard::front_ends::{AuthenticationTooWeak, ConnectionInfo};
pub use guard::login::{LoginError, LoginFailed};
pub use guard::logout::LogoutWatcher;
pub use guard::permissions::AccessDecision;
pub use guard::sasl::{SaslExchange, SaslStep};
pub use guard::stamps::DeadLetterFilter;
pub use guard::unauthenticated::UnauthenticatedConnection;
pub use oauth::endpoint::{OauthClient, TokenEndpoint, TokenError};
pub use pool::{PoolReservation, ResourcePool};
pub use random::random_text;
pub use security_dir::SecurityDir;
pub use tls::{Connector, Secured, connect, dial_as_node, dial_trusting, dial_with_tls};

pub use throttle::{ClientQuota, ClientThrottle};
