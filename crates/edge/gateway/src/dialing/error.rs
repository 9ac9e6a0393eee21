//! The error of a client's settings.

use broker::security::SetupError;

/// Why a client's settings cannot be used. No variant quotes a secret.
#[derive(Debug)]
pub enum ClientSettingsError {
    /// A message that names the file and says what is wrong with it.
    File(String),
    /// No password was given for this user.
    NoPassword(String),
    /// A file for TLS cannot be used.
    Tls(SetupError),
}
