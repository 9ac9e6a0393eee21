//! `walser cert ...`, and how commands log in.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::values::OutputFormat;

#[derive(Debug, Subcommand)]
pub(crate) enum CertVerb {
    /// Show the certificates of a node, or those in a file.
    Show(ShowCertArgs),
    /// Give a node a new key and certificate. A running broker uses them within seconds.
    Renew(RenewCertArgs),
    /// Write a key and a certificate with which a client logs in on an SSL listener.
    Issue(IssueCertArgs),
}

/// Arguments of every command that works on the files of a node.
#[derive(Args, Debug)]
pub(crate) struct Local {
    /// The node's data directory; the first, if it has several.
    #[arg(long, value_name = "DIR", default_value = "./walser-data")]
    pub(crate) data_dir: PathBuf,
}

#[derive(Args, Debug)]
pub(crate) struct ShowCertArgs {
    /// A PEM or PKCS#12 file. If it has a password, WALSER_PASSWORD gives it.
    pub(crate) file: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) local: Local,
    /// The output format.
    #[arg(short, long, value_enum, default_value_t)]
    pub(crate) output: OutputFormat,
}

#[derive(Args, Debug)]
pub(crate) struct RenewCertArgs {
    /// Another name or address by which clients reach the node. Can be repeated.
    #[arg(long)]
    pub(crate) host: Vec<String>,
    #[command(flatten)]
    pub(crate) local: Local,
}

#[derive(Args, Debug)]
pub(crate) struct IssueCertArgs {
    /// The user.
    #[arg(value_parser = super::values::user)]
    pub(crate) name: String,
    /// The PEM file to create.
    pub(crate) file: PathBuf,
    /// How long the certificate lasts.
    #[arg(long, value_name = "N", default_value_t = 365, value_parser = clap::value_parser!(u32).range(1..=3650))]
    pub(crate) days: u32,
    #[command(flatten)]
    pub(crate) local: Local,
}

/// How a command logs in. Each of the first three turns TLS on.
#[derive(Args, Clone, Debug, Default)]
pub(crate) struct Credentials {
    /// Log in as this user, with the password in WALSER_PASSWORD.
    #[arg(long, value_name = "NAME", env = "WALSER_USER", hide_env_values = true)]
    pub(crate) user: Option<String>,
    /// The certificate of the broker's authority.
    #[arg(long, value_name = "FILE", env = "WALSER_CA", hide_env_values = true)]
    pub(crate) ca: Option<PathBuf>,
    /// Log in with the key and certificate in this PEM file.
    #[arg(long, value_name = "FILE", env = "WALSER_CERT", hide_env_values = true)]
    pub(crate) cert: Option<PathBuf>,
    /// A Kafka client's properties file with TLS and login settings, in Java's or librdkafka's keys.
    #[arg(long, value_name = "FILE", env = "WALSER_COMMAND_CONFIG", hide_env_values = true)]
    pub(crate) command_config: Option<PathBuf>,
}
