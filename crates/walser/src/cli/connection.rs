//! The options of every verb that talks to a broker.

use clap::Args;

use super::credentials::Credentials;
use super::values::OutputFormat;

/// Arguments of every command that connects to a broker.
#[derive(Args, Clone, Debug)]
pub(crate) struct ConnectionArgs {
    /// A broker to connect to.
    #[arg(
        short,
        long,
        value_name = "HOST:PORT",
        env = "WALSER_BOOTSTRAP_SERVER",
        hide_env_values = true,
        default_value = "127.0.0.1:9092"
    )]
    pub(crate) bootstrap_server: String,
    #[command(flatten)]
    pub(crate) credentials: Credentials,
    /// The output format.
    #[arg(short, long, value_enum, default_value_t)]
    pub(crate) output: OutputFormat,
}
