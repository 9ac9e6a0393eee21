//! The options with which a command logs in.

use std::path::PathBuf;

use clap::Args;

/// How a command logs in. Each of the first three turns TLS on.
#[derive(Args, Clone, Debug, Default)]
pub(crate) struct Credentials {
    /// Authenticate as this user, with the password in WALSER_PASSWORD.
    #[arg(long, value_name = "NAME", env = "WALSER_USER", hide_env_values = true)]
    pub(crate) user: Option<String>,
    /// The certificate of the certificate authority (CA) that signed the broker's certificate.
    #[arg(long, value_name = "FILE", env = "WALSER_CA", hide_env_values = true)]
    pub(crate) ca: Option<PathBuf>,
    /// Authenticate with the client key and certificate in this PEM file.
    #[arg(long, value_name = "FILE", env = "WALSER_CERT", hide_env_values = true)]
    pub(crate) cert: Option<PathBuf>,
    /// A Kafka client's properties file with TLS and authentication settings. The property names of
    /// both Java and librdkafka work.
    #[arg(
        long,
        value_name = "FILE",
        env = "WALSER_COMMAND_CONFIG",
        hide_env_values = true
    )]
    pub(crate) command_config: Option<PathBuf>,
}
