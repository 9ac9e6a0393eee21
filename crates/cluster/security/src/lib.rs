//! Protects one node: TLS and certificates, logins, permission checks, quotas, the audit log.
//!
//! Front ends ask the [`Guard`]. It admits connections, turns credentials into a [`Caller`], and decides what
//! that caller may do. The users and rules themselves are cluster metadata (`access::Policy`).
//!
//! Deliberately absent: protocols, and which request needs which permission.

mod audit;
mod authority;
mod caller;
mod certificate;
mod guard;
mod join;
mod keyring;
pub mod limits;
mod mapping;
mod meter;
mod oauth;
mod pool;
mod store;
mod tls;
pub mod web;

pub use authority::{Authority, Folder};
pub use caller::Caller;
pub use certificate::Certificate;
pub use guard::{
    Admitted, Decision, Entrance, Guard, Login, LoginFailed, Logout, Step, Stranger, TooWeak,
    TurnedAway,
};
pub use pool::{Pool, Portion};
pub use tls::{connect, dial_as_node, dial_trusting, dial_with_tls};

/// Why keys, certificates or their settings cannot be used. The text says what to do, and holds no secret.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct SetupError(String);

/// Turns the error of a library into a [`SetupError`] that begins with `what`.
fn because<E: std::fmt::Display>(what: impl std::fmt::Display) -> impl FnOnce(E) -> SetupError {
    move |error| SetupError(format!("{what}: {error}"))
}

/// 128 random bits as letters and digits, for nonces, ids and passwords.
#[must_use]
pub fn random_text(env: &env::Env) -> String {
    format!("{:032x}", u128::from_le_bytes(env.random.id()))
}
