//! Protects one node: TLS and certificates, logins, permission checks, quotas, the audit log.
//!
//! Front ends ask the [`Guard`]. It admits connections, turns credentials into a [`Caller`], and decides what
//! that caller may do. The users and ACLs themselves are cluster metadata (`access::Policy`).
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
pub use author::{Author, Destination};
pub use authority::Authority;
pub use caller::Caller;
pub use certificate::Certificate;
pub use error::SetupError;
pub use guard::Guard;
pub use guard::admission::Admitted;
pub use guard::certificates::RefusedCertificate;
pub use guard::front_ends::{Entrance, TooWeak};
pub use guard::login::{LoginFailed, TurnedAway};
pub use guard::logout::Logout;
pub use guard::permissions::Decision;
pub use guard::sasl::{Login, Step};
pub use guard::stamps::SourceFilter;
pub use guard::unauthenticated::Stranger;
pub use oauth::endpoint::{NoToken, OauthClient, TokenEndpoint};
pub use pool::{Pool, Portion};
pub use random::random_text;
pub use security_dir::Folder;
pub use tls::{Connector, Secured, connect, dial_as_node, dial_trusting, dial_with_tls};

pub use throttle::{Allowance, Pause};
