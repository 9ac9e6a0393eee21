//! The error of a client's settings.

use broker::security::SetupError;

/// Why a client's settings cannot be used. None quotes a secret.
#[derive(Debug)]
pub enum Unusable {
    /// What is wrong with the file, which this names.
    File(String),
    /// The login of this user has no password.
    NoPassword(String),
    /// A file for TLS cannot be used.
    Tls(SetupError),
}
